// Preloaded into a server, this makes each sync take half a second longer while the file $SLOW_DISK exists.

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int descriptor) {
    const char *sign = getenv("SLOW_DISK");
    if (sign != nullptr && access(sign, F_OK) == 0) {
        usleep(500000);
    }
    return (int)syscall(call, descriptor);
}

int fsync(int descriptor) { return slowly(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return slowly(SYS_fdatasync, descriptor); }
