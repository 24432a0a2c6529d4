/* Replaces each flush with a sleep, and appends one byte per flush to a log. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static int slow_flush(void) {
    int log = open(getenv("LEASEHOLD_FLUSH_LOG"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (log < 0) return -1;
    int is_counted = write(log, ".", 1) == 1;
    close(log);
    long ms = atol(getenv("LEASEHOLD_FLUSH_MS"));
    struct timespec left = {ms / 1000, ms % 1000 * 1000000};
    /* A signal does not shorten a real flush. */
    while (nanosleep(&left, &left) != 0 && errno == EINTR) {}
    return is_counted ? 0 : -1;
}

int fsync(int fd) { return slow_flush(); }
int fdatasync(int fd) { return slow_flush(); }
