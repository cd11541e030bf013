#!/usr/bin/env bash
# Programs of other makers that the API is tried with: prints the folder that has them. Made once a machine.
#
#   foreign.sh testers      schemathesis and grpcio, from PyPI
#   foreign.sh linters      ruff and mypy, from PyPI
#   foreign.sh formats      python-dotenv and cronsim, from PyPI
#   foreign.sh imports      Compose from conda-forge, Debian's cron, which is only unpacked, and libraries from PyPI
#   foreign.sh prometheus   prometheus and promtool, from Debian's package, which is only unpacked
#   foreign.sh firewalld    Debian's package, which is only unpacked
#   foreign.sh collector    otel-tui, which holds OpenTelemetry's collector, from conda-forge by micromamba
#   foreign.sh minio        an S3 server, from conda-forge
#   foreign.sh nomad        the peer of `quorate bench deploy`, from conda-forge
#   foreign.sh restic-new   a later restic, from conda-forge
#   foreign.sh postgres-new the newest PostgreSQL, from conda-forge
#   foreign.sh postgres-old the major version before that, to upgrade from
#   foreign.sh PART --built makes nothing
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/$1"
if [ ! -e "$folder/.done" ]; then
  [ "${2:-}" != --built ] || exit 1
  mkdir -p "$(dirname "$folder")"
  case "$1" in
    testers)
      python3 -m venv --clear "$folder"
      "$folder/bin/pip" install --quiet --disable-pip-version-check schemathesis==4.32.5 grpcio-reflection
      ;;
    linters)
      python3 -m venv --clear "$folder"
      "$folder/bin/pip" install --quiet --disable-pip-version-check --no-compile mypy==2.5.0 ruff
      ;;
    formats)
      python3 -m venv --clear "$folder"
      "$folder/bin/pip" install --quiet --disable-pip-version-check python-dotenv==1.2.5 cronsim==2.9 tzdata==2026.6
      ;;
    imports)
      python3 -m venv --clear "$folder" && cd "$folder"
      bin/pip install --quiet --disable-pip-version-check python-dotenv==1.2.5 cronsim==2.9 tzdata==2026.6 'PyYAML==6.*'
      micromamba create --quiet --yes --prefix "$folder/compose" --channel conda-forge docker-compose=5.5.1
      apt-get download -qq cron || { apt-get update -qq && apt-get download -qq cron; }
      dpkg-deb --extract cron_*.deb cron && rm cron_*.deb
      ln -s ../compose/bin/docker-compose ../cron/usr/sbin/cron bin/
      ;;
    prometheus | firewalld)
      mkdir -p "$folder" && cd "$folder"
      apt-get download -qq "$1" || { apt-get update -qq && apt-get download -qq "$1"; }
      dpkg-deb --extract "$1"_*.deb . && rm "$1"_*.deb
      ln -sfn usr/bin bin
      ;;
    collector) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge otel-tui=0.7.1 ;;
    minio) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge minio-server ;;
    nomad) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge nomad=1.11.3 ;;
    restic-new) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge restic ;;
    postgres-old) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge 'postgresql=17.*' ;;
    postgres-new) micromamba create --quiet --yes --prefix "$folder" --channel conda-forge 'postgresql=18.*' ;;
    *) exit 2 ;;
  esac >&2
  touch "$folder/.done"
fi
echo "$folder/bin"
