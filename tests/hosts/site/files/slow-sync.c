// Every program of a site's host loads this. It delays Quorate's syncs by the milliseconds that `site slow-sync` has set.
// It reaches only calls through the C library, which those of Raft's log and of the guard are.
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int file) {
  char setting[128] = "/run/host/shared/sync-ms.", ms[16] = "", program[256] = "";
  gethostname(setting + strlen(setting), 65);
  if (readlink(setting, ms, sizeof ms - 1) > 0 && readlink("/proc/self/exe", program, sizeof program - 1) > 0 &&
      strstr(program, "quorate"))
    usleep(atoi(ms) * 1000);
  return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
