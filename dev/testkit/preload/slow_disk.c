/* Replaces each flush with a sleep, and appends one byte per flush to a log. */
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static int slow_flush(void) {
    int log = open(getenv("LEASEHOLD_FLUSH_LOG"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (log < 0) return -1;
    int is_counted = write(log, ".", 1) == 1;
    close(log);
    usleep(1000 * atoi(getenv("LEASEHOLD_FLUSH_MS")));
    return is_counted ? 0 : -1;
}

int fsync(int fd) { return slow_flush(); }
int fdatasync(int fd) { return slow_flush(); }
