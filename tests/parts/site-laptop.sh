#!/usr/bin/env bash
# Gathers what the site needs for docs/guides, once, and prints the folder. It needs root and Debian's archive.
#   *.deb        the SSH server and Docker's builder
#   python.tar   the files of the guides' base image: the hosts' Python, with psycopg2
set -euo pipefail
scripts=$(dirname "$0")
folder=$("$scripts/site-packages.sh" laptop openssh-server docker-buildx)
exec 8>"$folder.lock"
flock 8
if [ ! -e "$folder/python.tar" ]; then
  rm -rf "$folder/python"
  "$scripts/site-image.sh" "$folder/python" /usr/bin/python3 '/usr/lib/python3.*' /usr/lib/python3/dist-packages/psycopg2
  tar -C "$folder/python" -cf "$folder/python.part" .
  rm -r "$folder/python"
  mv "$folder/python.part" "$folder/python.tar"
fi
echo "$folder"
