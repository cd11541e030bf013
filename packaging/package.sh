#!/usr/bin/env bash
# Makes what is given out of Quorate, with checksums: a statically linked program, a tar.gz that holds it, and a Debian
# package. The package's program uses the host's C library, so that it also finds accounts in LDAP, and can load libvirt.
#
#   packaging/package.sh [OPTIONS] FOLDER     builds for this host, and for arm64 if its toolchain is here
#   packaging/package.sh FOLDER PROGRAM       packs this program instead
#
#   --arch amd64|arm64    builds for this architecture alone
#   --profile NAME        Cargo's profile; the default is release
#
# DEBFULLNAME and DEBEMAIL name the package's maintainer. SOURCE_DATE_EPOCH dates its changelog.
# CONTRIBUTING.md says how to get the toolchain for arm64.
set -euo pipefail
usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 2; }
note() { echo "packaging/package.sh: $*" >&2; }
fail() { note "$@"; exit 1; }
has() { command -v "$1" >/dev/null; }

# So large a release may become. Whoever raises this says what for, in the commit. The limit binds only where CI=true,
# because somebody who builds a package for their own servers can do nothing about the size.
most_bytes=100000000
declare -A ARCH_OF=([x86_64]=amd64 [aarch64]=arm64)
host=$(uname -m)
machines=()
profile=release
while [[ ${1:-} = -* ]]; do
  case "$1 ${2:-}" in
    "--arch amd64") machines=(x86_64) ;;
    "--arch arm64") machines=(aarch64) ;;
    "--profile "?*) profile=$2 ;;
    *) usage ;;
  esac
  shift 2
done
[ $# = 1 ] || [ $# = 2 ] || usage
for tool in dpkg-deb readelf strip; do
  has "$tool" || fail "$tool is missing; install dpkg and binutils"
done
out=$(realpath -m "$1")
given=${2:+$(realpath -e "$2")}
cd "$(dirname "$0")/.."
# Debian's format needs an address. The default is in a domain that is reserved for names that do not exist.
maintainer="${DEBFULLNAME:-Quorate maintainers} <${DEBEMAIL:-maintainers@quorate.invalid}>"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
share=$work/share

is_static() { ! readelf -lW "$1" | grep INTERP >/dev/null; }
tool_for() { if [ "$1" = "$host" ]; then echo "$2"; else echo "$1-linux-gnu-$2"; fi; } # MACHINE TOOL
variable_for() { echo "CARGO_TARGET_${1^^}_UNKNOWN_LINUX_GNU_$2"; }                    # MACHINE SETTING

can_build() { # MACHINE
  local flags library
  flags=$(variable_for "$1" RUSTFLAGS)
  read -ra flags <<<"${!flags:-}"
  library=$("${RUSTC:-rustc}" "${flags[@]}" --print target-libdir --target "$1-unknown-linux-gnu")
  [ "$1" != aarch64 ] || has ld.lld || return 1
  has "$(tool_for "$1" gcc)" && compgen -G "$library/libstd-*.rlib" >/dev/null
}

build() { # MACHINE FILE [OPTION OF RUSTC..]: the options reach only the last crate, so a second build is short
  local machine=$1 file=$2 folder=${CARGO_TARGET_DIR:-target} target=() linker size
  shift 2
  if [ "$machine" != "$host" ]; then
    target=(--target "$machine-unknown-linux-gnu")
    folder+=/$machine-unknown-linux-gnu
    linker=$(variable_for "$machine" LINKER)
    export "$linker=${!linker:-$(tool_for "$machine" gcc)}"
  elif [ "$machine" = x86_64 ] && [ "$profile" = release ]; then
    # Functions that came out alike are kept once, where the toolchain's own linker is used.
    set -- "$@" -C "link-arg=-Wl,--icf=all"
  fi
  # The program loads libvirt only where it runs machines, so the linker is told of a libvirt without a library.
  has pkg-config || fail "pkg-config is missing; install it"
  PKG_CONFIG_PATH=$PWD/packaging PKG_CONFIG_ALLOW_CROSS=1 cargo rustc --features libvirt \
    --profile "$profile" --locked --package quorate --bin quorate "${target[@]}" -- "$@"
  if [ "$profile" = dev ]; then folder+=/debug; else folder+=/$profile; fi
  "$(tool_for "$machine" strip)" -o "$file" "$folder/quorate"
  size=$(stat -c %s "$file")
  [ "${CI:-}" != true ] || [ "$profile" != release ] || [ "$size" -le "$most_bytes" ] ||
    fail "the program has $size bytes, more than the $most_bytes that it may have"
}

build_static() { # MACHINE FILE
  local options=(-C target-feature=+crt-static)
  # On arm64, glibc's static code reaches only the first 4,096 entries of the global offset table, and this program has
  # more. lld fills the table in the order in which it meets the symbols, so glibc is named before the crates.
  [ "$1" != aarch64 ] || options+=(-l static:-bundle=m -l static:-bundle=c
    -C link-arg=-fuse-ld=lld -C "link-arg=-B$(dirname "$(realpath "$(command -v ld.lld)")")")
  build "$1" "$2" "${options[@]}"
  is_static "$2" || fail "the program for $1 did not come out statically linked"
}

emulator_for() { command -v "qemu-$1-static" || command -v "qemu-$1"; }

make_share() { # MACHINE PROGRAM: the files beside the program, which are the same for all architectures
  local quorate=("$2")
  [ "$1" = "$host" ] || quorate=("$(emulator_for "$1")" -L "/usr/$1-linux-gnu" "$2")
  version=$("${quorate[@]}" --version | cut -d' ' -f2)
  # For dpkg, only a tilde sorts a development build before its release.
  debian_version=${version/-/\~}
  mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d,man/man1,doc/quorate}
  "${quorate[@]}" completions bash >"$share/bash-completion/completions/quorate"
  "${quorate[@]}" completions zsh >"$share/zsh/vendor-completions/_quorate"
  "${quorate[@]}" completions fish >"$share/fish/vendor_completions.d/quorate.fish"
  "${quorate[@]}" man-pages "$share/man/man1"
  gzip -9n "$share"/man/man1/*
  # The pages, and the files that they refer to, at the same paths as here so that the links work.
  cp -r --parents {README,CHANGELOG,ARCHITECTURE,CONTRIBUTING,SECURITY}.md LICENSE docs configs proto/*.proto sdk/python/{pyproject.toml,quorate,qcluster,examples} \
    gossip/examples/shared_cache.rs tests/partition/front.yaml "$share/doc/quorate/"
  # Running the examples in a checkout leaves these behind.
  find "$share/doc/quorate" \( -name __pycache__ -o -name '*.member' \) -prune -exec rm -r {} +
  cat LICENSE packaging/NOTICE >"$share/doc/quorate/copyright"
  gzip -9n >"$share/doc/quorate/changelog.gz" <<CHANGELOG
quorate ($debian_version) unstable; urgency=medium

  * Release $version. CHANGELOG.md says what to know before an upgrade.

 -- $maintainer  $(date -uR -d "@${SOURCE_DATE_EPOCH:-$(date +%s)}")
CHANGELOG
}

lay_out() { # FOLDER PROGRAM
  install -D -m 755 "$2" "$1/bin/quorate"
  cp -r "$share" "$1/"
  chmod -R u+rwX,go+rX,go-w "$1"
}

make_archive() { # MACHINE PROGRAM
  local name=quorate-$version-linux-$1
  lay_out "$work/$name" "$2"
  install -m 644 packaging/INSTALL "$work/$name/"
  tar -C "$work" --owner=0 --group=0 --numeric-owner -czf "$out/$name.tar.gz" "$name"
  if is_static "$2"; then install -m 755 "$2" "$out/$name"; fi
}

make_package() { # MACHINE PROGRAM
  local root=$work/deb-$1 glibc
  install -d -m 755 "$root" "$root/DEBIAN"
  lay_out "$root/usr" "$2"
  {
    echo "Package: quorate"
    echo "Version: $debian_version"
    echo "Architecture: ${ARCH_OF[$1]:-$(dpkg --print-architecture)}"
    echo "Maintainer: $maintainer"
    echo "Installed-Size: $(du -sk "$root/usr" | cut -f1)"
    if ! is_static "$2"; then
      glibc=$(readelf -VW "$2" | grep -o 'GLIBC_[0-9][0-9.]*' | sort -uV | tail -n 1)
      echo "Depends: libc6 (>= ${glibc#GLIBC_}), libgcc-s1, nftables"
    else
      echo "Depends: nftables"
    fi
    cat <<CONTROL
Recommends: restic
Suggests: libvirt-daemon-system, qemu-system, qemu-utils
Section: admin
Priority: optional
Description: A cluster node and the terminal cockpit over that cluster
 Runs services on several hosts, each exclusive one at most once, and says why
 something runs, stops or waits.
CONTROL
  } >"$root/DEBIAN/control"
  (cd "$root" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
  install -D -m 644 packaging/needrestart.conf "$root/etc/needrestart/conf.d/quorate.conf"
  echo /etc/needrestart/conf.d/quorate.conf >"$root/DEBIAN/conffiles"
  chmod 644 "$root"/DEBIAN/{control,md5sums,conffiles}
  install -m 755 packaging/{postinst,prerm,postrm} "$root/DEBIAN/"
  dpkg-deb --root-owner-group -Zgzip --build "$root" "$out" >/dev/null
}

if [ -n "$given" ]; then
  case $(readelf -h "$given") in
    *X86-64*) machines=(x86_64) ;;
    *AArch64*) machines=(aarch64) ;;
    *) machines=("$host") ;;
  esac
elif [ ${#machines[@]} = 0 ]; then
  machines=("$host")
  if [ "$host" != aarch64 ]; then
    if can_build aarch64; then machines+=(aarch64); else note "leaving out arm64, whose toolchain is not here"; fi
  fi
fi
[ "${machines[0]}" = "$host" ] || emulator_for "${machines[0]}" >/dev/null ||
  fail "the program has to be run to write its manual pages; install qemu-user-static"

mkdir -p "$out"
for machine in "${machines[@]}"; do
  archived=$work/$machine-static packaged=$work/$machine
  if [ -n "$given" ]; then
    "$(tool_for "$machine" strip)" -o "$packaged" "$given"
    archived=$packaged
  else
    can_build "$machine" || fail "the toolchain for $machine is not here; see CONTRIBUTING.md"
    build_static "$machine" "$archived"
    build "$machine" "$packaged"
  fi
  [ -d "$share" ] || make_share "$machine" "$archived"
  make_archive "$machine" "$archived"
  make_package "$machine" "$packaged"
done
(cd "$out" && sha256sum -- quorate_*.deb quorate-*-linux-* >SHA256SUMS && cat SHA256SUMS)
