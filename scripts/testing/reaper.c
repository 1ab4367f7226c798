// Runs a command in a session of its own, and measures the processor time of everything that it starts.
// The kernel adds the time of a process to the process that waits for it. A daemon outlives its parent, so
// init would get its time. This program adopts such orphans instead (PR_SET_CHILD_SUBREAPER in prctl(2)).
//
// Usage: reaper COMMAND [ARGUMENT...]. It writes two lines to descriptor 3, which process.ts reads:
//   started PID
//   ended WAIT_STATUS PROCESSOR_MILLISECONDS
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

enum { REPORT_FD = 3, NOT_STARTED = 127 };

static long milliseconds(struct timeval time) { return time.tv_sec * 1000 + time.tv_usec / 1000; }

static _Noreturn void fail(const char *what) {
  perror(what);
  _exit(NOT_STARTED);
}

int main(int argc, char **argv) {
  if (argc < 2 || fcntl(REPORT_FD, F_SETFD, FD_CLOEXEC) != 0) fail("reaper: wrong usage");
  if (prctl(PR_SET_CHILD_SUBREAPER, 1) != 0) fail("reaper: prctl");
  pid_t command = fork();
  if (command < 0) fail("reaper: fork");
  if (command == 0) {
    setsid();
    dprintf(REPORT_FD, "started %d\n", getpid());
    execvp(argv[1], argv + 1);
    fail(argv[1]);
  }
  close(STDOUT_FILENO);
  close(STDERR_FILENO);
  signal(SIGPIPE, SIG_IGN);

  int status;
  for (pid_t ended = 0; ended != command;) {
    ended = wait(&status);
    if (ended < 0 && errno != EINTR) return NOT_STARTED;
  }
  // A daemon may have ended together with the command.
  while (waitpid(-1, NULL, WNOHANG) > 0) continue;
  struct rusage usage;
  getrusage(RUSAGE_CHILDREN, &usage);
  long used = milliseconds(usage.ru_utime) + milliseconds(usage.ru_stime);
  dprintf(REPORT_FD, "ended %d %ld\n", status, used);
  close(REPORT_FD);

  // The daemons of a shared cluster outlive the command. Their time then counts for the whole run.
  while (wait(NULL) > 0 || errno == EINTR) continue;
  return 0;
}
