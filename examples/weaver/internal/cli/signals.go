package cli

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
)

// interruptContext returns a context that is canceled when the user interrupts the command or closes its
// terminal, so that the command can clean up. Under nohup, closing the terminal has no effect.
func interruptContext() (context.Context, context.CancelFunc) {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(context.Background(), signals...)
}

// surviveHangups keeps a service running after SIGHUP and after the reader of its log has exited, until ctx
// is canceled. Containers depend on the service, and operators and logrotate send SIGHUP in order to reload it.
func surviveHangups(ctx context.Context, log *slog.Logger) {
	surviveClosedOutput()
	hangups := make(chan os.Signal, 1)
	signal.Ignore(syscall.SIGHUP) // removes the handler of interruptContext
	signal.Notify(hangups, syscall.SIGHUP)
	go func() {
		for {
			select {
			case <-hangups:
				log.Warn("SIGHUP ignored; restart the process to apply new settings, or send SIGTERM to stop it")
			case <-ctx.Done():
				return
			}
		}
	}()
}

// surviveClosedOutput makes a write to a closed stdout or stderr fail instead of killing the process. It does not
// use signal.Ignore, because child processes would inherit that.
func surviveClosedOutput() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }
