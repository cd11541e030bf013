#!/usr/bin/env bash
# Builds the files of two images for the tests of the site that use Django, once, and prints their folder. It needs root and PyPI.
#   django.tar     the Python of the site's hosts, with Django, gunicorn and psycopg2
#   postgres.tar   their PostgreSQL
# They are no part of site-root.sh, because most tests of the site need neither.
set -euo pipefail
site=$("$(dirname "$0")/site-root.sh")
folder=$site-django
exec 8>"$folder.lock"
flock 8
[ -e "$folder/.done" ] && { echo "$folder"; exit 0; }
rm -rf "$folder"

gather() { "$(dirname "$0")/site-image.sh" "$folder/$1" "${@:2}"; } # NAME PATTERN..

gather postgres '/usr/lib/postgresql/*/bin/'{postgres,initdb,pg_isready} '/usr/lib/postgresql/*/lib/'{plpgsql,dict_snowball}.so \
  /usr/share/{postgresql,zoneinfo/{UTC,Etc}}
chroot "$folder/postgres" sh -ec 'ln -s /usr/lib/postgresql/*/bin/* /usr/bin/; grep -q ^postgres: /etc/passwd ||
  echo postgres:x:999:999::/data:/bin/sh >>/etc/passwd; mkdir -m 700 /data; chown postgres /data'

gather django /usr/bin/python3 '/usr/lib/python3.*' /usr/lib/python3/dist-packages/psycopg2 /usr/share/zoneinfo/UTC
packages=/usr/lib/python3/dist-packages
python3 -m venv "$folder/installer"
"$folder/installer/bin/pip" install --quiet --disable-pip-version-check --no-compile --target "$folder/django$packages" \
  'django==5.2.*' 'gunicorn==23.*' >&2
# Every release passes the image to other hosts, so it has only what the application uses.
rm -r "$folder/django$packages/django/contrib"
find "$folder/django$packages" -name '*.[mp]o' -delete
chroot "$folder/django" /usr/bin/python3 -m compileall -q "$packages" >&2

for image in django postgres; do tar -C "$folder/$image" -cf "$folder/$image.tar" .; done
rm -r "${folder:?}"/{django,postgres,installer}
touch "$folder/.done"
echo "$folder"
