package systemd

import (
	"errors"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/fastdp/handover"
)

const (
	// handoverName is the name of the handover in the file descriptor store. The unit uses it too.
	handoverName = "handover"
	// firstFD is the first descriptor that systemd passes to a service; see sd_listen_fds(3).
	firstFD = 3
)

// Handover returns the file for node.Config.Handover, or nil if the daemon does not run under systemd.
// It takes the file from the service's file descriptor store, or creates the file and puts it there. systemd
// keeps the store while it restarts the service, and empties it when the service is stopped.
//
// Call Handover before starting any process, which would otherwise inherit the store's files.
func (c Config) Handover(log *slog.Logger) *os.File {
	file, others := claimInherited()
	if c.Socket == "" {
		return file
	}
	stored := file != nil && !slices.Contains(others, handoverName) // a removal affects all files with the name
	var errs []error
	for _, name := range others {
		errs = append(errs, c.remove(name))
	}
	if file == nil {
		created, err := handover.New()
		file, errs = created, append(errs, err)
	}
	if file != nil && !stored {
		errs = append(errs, c.notify("FDSTORE=1\nFDNAME="+handoverName, file))
	}
	if err := errors.Join(errs...); err != nil {
		log.Warn("sockets may not survive a restart", "err", err)
	}
	return file
}

// DiscardHandover removes the handover that this process has inherited, if any, from the store. Call it
// before exiting with an error. While systemd retries a daemon that cannot start, the kept sockets would
// otherwise occupy their ports and leave queries unanswered.
func (c Config) DiscardHandover() error {
	if c.Socket == "" || len(inheritedNames()) == 0 {
		return nil
	}
	return c.remove(handoverName)
}

func (c Config) remove(name string) error { return c.notify("FDSTOREREMOVE=1\nFDNAME="+name, nil) }

// claimInherited returns the inherited handover, or nil. It closes all other files that systemd has
// passed, such as those of another release, and returns their names.
func claimInherited() (file *os.File, others []string) {
	for i, name := range inheritedNames() {
		f := inherit(firstFD+i, name)
		switch {
		case f == nil:
		case name == handoverName && file == nil && handover.Check(f) == nil:
			file = f
		default:
			_ = f.Close()
			others = append(others, name)
		}
	}
	return file, others
}

// inheritedNames returns the names of the files that systemd has passed to this process.
func inheritedNames() []string {
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) || os.Getenv("LISTEN_FDS") != strconv.Itoa(len(names)) {
		return nil
	}
	return names
}
