package docker

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/container"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
)

const (
	defaultStopTimeout = 10 * time.Second
	// killDelay gives Docker the time to kill a container whose stop timeout has expired.
	killDelay = 2 * time.Second
)

// terminating are the signals that ask any program to exit. Docker's events do not tell
// `docker stop --signal` from `docker kill --signal`, and other signals usually reload a configuration.
var terminating = []syscall.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGKILL, syscall.SIGTERM}

// stopState tracks whether a backend is stopping. Docker has no such state, and reports only the signal.
type stopState struct {
	signal   syscall.Signal // the container's stop signal
	timeout  time.Duration  // how long `docker stop` waits by default, plus killDelay
	received time.Time      // when the container got a signal to exit; zero if it is not stopping
	ordered  bool           // that was its stop signal
}

// noteSignal handles the signal in a kill event. It returns the container's health if the signal has
// begun to stop a backend, and "" otherwise.
func (w *Watcher) noteSignal(id, text string) (health api.Health) {
	signal := parseSignal(text)
	w.updateStatus(id, func(s *status) {
		if s.stop.signal == 0 || signal != s.stop.signal && !slices.Contains(terminating, signal) {
			return
		}
		s.stop.received, s.stop.ordered = time.Now(), s.stop.ordered || signal == s.stop.signal
		s.recheck, health = s.stop.timeout, cmp.Or(s.health, api.NotReady)
	})
	return health
}

// update reads the configuration of a running container. If the container is stopping, it returns the
// time after which to call update again.
//
// A container that outlives its stop timeout has probably ignored the signal. But `docker stop --timeout`
// can allow more time, so after its stop signal the container must also still accept connections.
func (s *stopState) update(c container.InspectResponse) time.Duration {
	s.signal, s.timeout = cmp.Or(parseSignal(c.Config.StopSignal), syscall.SIGTERM), defaultStopTimeout+killDelay
	if seconds := c.Config.StopTimeout; seconds != nil && (*seconds < 0 || *seconds > math.MaxInt32) { // negative means forever
		s.timeout = math.MaxInt64
	} else if seconds != nil {
		s.timeout = time.Duration(*seconds)*time.Second + killDelay
	}
	switch rest := s.timeout - time.Since(s.received); {
	case s.received.IsZero():
	case rest > 0:
		return rest
	case s.ordered && !listens(c.State.Pid):
		return maxRetry
	}
	s.received, s.ordered = time.Time{}, false
	return 0
}

var (
	// listener matches a listening socket in /proc/net/tcp or tcp6, and captures its address.
	listener = regexp.MustCompile(`(?m)^ *\d+: (\w+):\w+ \w+:0000 0A `)
	// loopback matches 127.0.0.0/16 and ::1 in those files, in either byte order. Docker's DNS server listens there.
	loopback = regexp.MustCompile(`^(....007F|7F00....|0{24}(01000000|00000001))$`)
)

// listens reports whether the network namespace of a process has a TCP listener for other containers.
func listens(pid int) bool {
	return slices.ContainsFunc([]string{"tcp", "tcp6"}, func(file string) bool {
		sockets, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, file)) // the process or IPv6 may be missing
		return slices.ContainsFunc(listener.FindAllSubmatch(sockets, -1), func(m [][]byte) bool { return !loopback.Match(m[1]) })
	})
}

// signalBases are the names that Docker accepts and package unix lacks. The real-time signals take an
// offset, as in SIGRTMIN+3, which stops systemd.
var signalBases = map[string]syscall.Signal{"RTMIN": 34, "RTMAX": 64, "CLD": syscall.SIGCHLD, "IOT": syscall.SIGABRT, "POLL": syscall.SIGIO}

// parseSignal parses a signal's name or number as Docker does. It returns 0 for invalid text.
func parseSignal(text string) syscall.Signal {
	if number, err := strconv.Atoi(text); err == nil {
		return syscall.Signal(number)
	}
	name := strings.TrimPrefix(strings.ToUpper(text), "SIG")
	for base, signal := range signalBases {
		if rest, found := strings.CutPrefix(name, base); found {
			if offset, err := strconv.Atoi(cmp.Or(rest, "0")); err == nil {
				return signal + syscall.Signal(offset)
			}
		}
	}
	return unix.SignalNum("SIG" + name)
}
