/* Turns a SIGBUS while reading a memory map into an error.
 *
 * Reading a mapped page raises SIGBUS if the file was truncated, or if the disk cannot deliver the page. Code
 * that reads maps therefore runs under guard_run(), which returns -1 after such a fault instead of ending the
 * process. That code must be plain C, without Python objects, locks or allocations, because a fault abandons
 * it midway. Faults of other code, and a SIGBUS that a process has sent, go to the previous handler.
 */
#ifndef SADIK_GUARD_H
#define SADIK_GUARD_H

#include <setjmp.h>
#include <signal.h>
#include <stddef.h>

typedef void (*guard_work_t)(void *argument);

/* glibc allocates a thread-local variable at its first use, which may be in the signal handler. With
 * initial-exec it is allocated with the thread. Other C libraries may refuse to load a module that asks for
 * that, and musl allocates all of them with the thread anyway. */
#ifdef __GLIBC__
#define GUARD_EARLY __attribute__((tls_model("initial-exec")))
#else
#define GUARD_EARLY
#endif
static thread_local sigjmp_buf *guard_point GUARD_EARLY = nullptr;
static struct sigaction guard_previous;
static int guard_installed = 0;

static void guard_handler(int number, siginfo_t *info, void *context) {
    if (guard_point != nullptr && info->si_code > 0)
        siglongjmp(*guard_point, 1);
    if (guard_previous.sa_flags & SA_SIGINFO) {
        guard_previous.sa_sigaction(number, info, context);
    } else if (guard_previous.sa_handler != SIG_DFL && guard_previous.sa_handler != SIG_IGN) {
        guard_previous.sa_handler(number);
    } else {
        /* No handler wants this fault, so restore the default. The faulting instruction runs again and ends
         * the process. */
        sigaction(number, &guard_previous, nullptr);
        if (info->si_code <= 0)
            raise(number);
    }
}

/* Once per process, not again when someone replaces it: two handlers that each chain to the other would never end. */
static int guard_install(void) {
    if (guard_installed)
        return 0;
    struct sigaction action;
    action.sa_sigaction = guard_handler;
    /* NODEFER: the handler leaves by a jump, which would otherwise keep the signal blocked. */
    action.sa_flags = SA_SIGINFO | SA_NODEFER | SA_ONSTACK;
    sigemptyset(&action.sa_mask);
    if (sigaction(SIGBUS, &action, &guard_previous) != 0)
        return -1;
    guard_installed = 1;
    return 0;
}

/* A compiler barrier: progress and the jump point must be stored before a read that may fault. */
#define guard_barrier() __asm__ volatile("" ::: "memory")

static int guard_run(guard_work_t work, void *argument) {
    sigjmp_buf point;
    if (sigsetjmp(point, 0)) {
        guard_point = nullptr;
        return -1;
    }
    guard_point = &point;
    /* The compiler may put the work in here, and sees no connection between the jump point and what the work reads. */
    guard_barrier();
    work(argument);
    guard_barrier();
    guard_point = nullptr;
    return 0;
}

#endif
