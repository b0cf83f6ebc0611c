/* Preloaded into Redis: fdatasync waits while the file `disk-is-stalled` exists in the server's directory. */

#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    while (access("disk-is-stalled", F_OK) == 0) {
        usleep(10000);
    }
    return (int)syscall(SYS_fdatasync, descriptor);
}
