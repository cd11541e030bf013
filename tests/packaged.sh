#!/usr/bin/env bash
# Runs the static programs that packaging/package.sh makes. tests/long.sh calls this, as root.
#
#   tests/packaged.sh static    this host's program, in a chroot that holds nothing else
#   tests/packaged.sh arm64     the program for arm64, under qemu-user
#
# QUORATE_PROFILE names Cargo's profile, by default release. QUORATE_PROGRAM names a static program that is already built.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh

fail() { echo "FAILED: $*" >&2; exit 1; }
shows() { [[ $2 = *"$1"* ]] || fail "\"$1\" is not in: $2"; } # PART TEXT

await() { # WHAT COMMAND..
  local what=$1 deadline=$((SECONDS + 300))
  shift
  until "$@"; do
    [ $SECONDS -lt $deadline ] || fail "it never happened that $what"
    kill -0 "$demo" 2>/dev/null || fail "the demo ended before $what"
    sleep 0.5
  done
  echo "ok: $what"
}

# The demo ends when its standard input closes.
start_demo() { # OPTION..
  mkfifo "$work/input"
  quorate demo --headless --profile wan "$@" <"$work/input" >"$work/ready" &
  demo=$!
  exec 7>"$work/input"
  await "the demo is ready" test -s "$work/ready"
}

runs_on() { quorate instances | grep -E "^db/0 .* $1 .*running" >/dev/null; } # NODE, as a pattern

fail_over() {
  runs_on n2 || fail "db does not run on n2"
  quorate demo ctl kill n2
  await "db runs on another node" runs_on 'n[13]'
}

end_demo() {
  exec 7>&-
  wait "$demo" || fail "the demo ended with code $?"
}

in_empty_chroot() {
  root=$work/root
  install -D "$program" "$root/quorate"
  quorate() { env -i "$(command -v chroot)" "$root" /quorate "$@"; }
  shows "/proc, /dev/null, /dev/random, /dev/urandom" "$(quorate demo --headless 2>&1 </dev/null || true)"
  mkdir "$root"/{proc,dev}
  mount -t proc proc "$root/proc"
  mknod -m 666 "$root/dev/null" c 1 3
  mknod -m 666 "$root/dev/random" c 1 8
  mknod -m 666 "$root/dev/urandom" c 1 9
  start_demo --busy
  shows "done" "$(quorate job run report --wait)"
  shows quorate "$(quorate lock one -- /quorate --version)"
  fail_over
  shows "Asia/Kolkata" "$(echo "{job: zoned, schedule: '0 3 * * *', time_zone: Asia/Kolkata, spec: {command: [/quorate]}}" |
    quorate deploy -f - >/dev/null && quorate jobs)"

  # Each module crashes the process that loads it.
  mkdir -p "$root"/{etc,lib}
  echo '__attribute__((constructor)) static void crash(void) { __builtin_trap(); }' |
    cc -shared -nostdlib -x c -o "$root/lib/libnss_sss.so.2" -
  cp "$root/lib/libnss_sss.so.2" "$root/lib/libnss_systemd.so.2"
  printf '%s: sss systemd files\n' passwd group hosts >"$root/etc/nsswitch.conf"
  echo 'ann:x:4321:4321::/:/quorate' >"$root/etc/passwd"
  echo '127.0.0.1 here.test' >"$root/etc/hosts"
  shows "Connection refused" "$(quorate --endpoint here.test:1 status 2>&1 || true)"
  echo '{name: named, spec: {command: [/quorate, workload], user: ann}}' | quorate deploy -f - --wait
  pgrep --uid 4321 >/dev/null || fail "nothing runs as ann"
  shows 'no account "bob"' "$(echo '{name: nameless, spec: {command: [/quorate, workload], user: bob}}' |
    quorate deploy -f - --wait 2>&1 || true)"
  end_demo
}

# The program starts itself again, so the kernel has to know the emulator. From Linux 6.7 on, a user namespace has a
# table of its own for that, and the host's stays as it is.
under_emulator() {
  mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
  cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
  quorate() { env -i "QUORATE_DATA_DIR=$work/demo" "$program" "$@"; }
  # The sample services probe their health by starting the program, which takes an emulator longer than they allow.
  start_demo --dir "$work/demo" --direct --without-services
  quorate deploy -f - --wait <<SERVICE
name: db
exclusive: true
spec: {command: ["$program", workload, --http, "127.0.0.1:8080"]}
state: {dir: data, max_loss: all}
placement: {affinity: [node == n2]}
health: {http: {port: 8080, path: /healthz}}
SERVICE
  fail_over
  end_demo
}

# The second half runs in namespaces, so that its mounts and processes end with it.
if [ "${1:-}" = --inside ]; then
  program=$3 work=$4
  ip link set lo up
  "$2"
  echo "passed"
  exit
fi

has_root || fail "this test needs root"
has_netns || install_netns
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
namespaces=(--mount --net --pid --fork --kill-child --mount-proc)
case "${1:-}" in
  static) arch=$(dpkg --print-architecture) test=in_empty_chroot ;;
  arm64)
    arch=arm64 test=under_emulator
    namespaces+=(--user --map-root-user)
    has_arm64 || install_arm64
    ;;
  *) fail "name static or arm64" ;;
esac
if [ -z "${QUORATE_PROGRAM:-}" ]; then
  CI=true packaging/package.sh --arch "$arch" --profile "${QUORATE_PROFILE:-release}" "$work/dist"
  archives=("$work"/dist/*.tar.gz)
  QUORATE_PROGRAM=${archives[0]%.tar.gz}
fi
unshare "${namespaces[@]}" tests/packaged.sh --inside "$test" "$(realpath "$QUORATE_PROGRAM")" "$work"
