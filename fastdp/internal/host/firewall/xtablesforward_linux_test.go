package firewall_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func newBareLegacyHost(t *testing.T) legacyHost {
	host, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	return newLegacyHost(t, host)
}

var routedRules = regexp.MustCompile(`routed( routed)+`)

// targets lists the targets in FORWARD. Our rules appear as "bridged" and "routed".
func (h legacyHost) targets() string {
	var list []string
	for line := range strings.Lines(h.sh("legacy iptables -S FORWARD")) {
		_, target, isRule := strings.Cut(line, "-j ")
		switch {
		case !isRule:
		case !strings.Contains(line, "overweave"):
			list = append(list, strings.Fields(target)[0])
		case strings.Contains(line, "-i weave -o weave"):
			list = append(list, "bridged")
		default:
			list = append(list, "routed")
		}
	}

	// The order of our adjacent rules has no effect.
	text := routedRules.ReplaceAllString(strings.Join(list, " "), "routed")
	return strings.NewReplacer("routed bridged routed", "bridged routed", "routed bridged", "bridged routed").Replace(text)
}

// keep returns a Keeper whose loop does not run.
func (h legacyHost) keep() (k *firewall.Keeper, loop *repair.Loop) {
	log := slog.New(slog.DiscardHandler)
	loop = repair.NewLoop(log)
	within(h.t, h, func() { k = firewall.Keep(loop, "weave", func() firewall.Rules { return exposedRules }, log) })
	return k, loop
}

func (h legacyHost) inspect(k *firewall.Keeper) {
	within(h.t, h, func() { require.NoError(h.t, k.Inspect()) })
}

// TestLegacyPlaces adds our rules to chains that do not have them yet.
func TestLegacyPlaces(t *testing.T) {
	const (
		gate     = ":GATE -; -A GATE -s 10.32.0.0/12 -j RETURN; -A GATE -j DROP; -A FORWARD -j GATE"
		deny     = "; -A FORWARD -s 10.0.0.0/8 -j DROP"
		weaveNet = ":WEAVE-EXPOSE -; -A FORWARD -i weave -o weave -j ACCEPT; -A FORWARD -o weave -j WEAVE-EXPOSE"
		ufw      = ":ufw-user -; :ufw-after-logging-forward -; :ufw-track-forward -; -A FORWARD -j ufw-user; " +
			"-A FORWARD -j ufw-after-logging-forward; -A FORWARD -j ufw-track-forward"
	)

	h := newBareLegacyHost(t)
	for lines, want := range map[string]string{
		":FORWARD ACCEPT; -A FORWARD -s 192.0.2.2 -j ACCEPT": "bridged ACCEPT",
		"-A FORWARD -s 192.0.2.2 -j ACCEPT":                  "bridged routed ACCEPT",
		"-A FORWARD -j REJECT":                               "bridged routed REJECT",
		"-A FORWARD -j DROP" + deny:                          "DROP bridged DROP routed",
		gate:                                                 "GATE bridged routed",
		gate + deny:                                          "GATE bridged DROP routed",
		gate + "; :DOCKER-USER -; -A FORWARD -j DOCKER-USER":  "GATE DOCKER-USER bridged routed",
		":KUBE-X -; -A FORWARD -j DROP; -A FORWARD -j KUBE-X": "DROP KUBE-X bridged routed",
		ufw:             "bridged ufw-user routed ufw-after-logging-forward ufw-track-forward",
		weaveNet + deny: "ACCEPT WEAVE-EXPOSE bridged DROP routed",
		weaveNet + "; -A FORWARD -j REJECT" + deny: "ACCEPT WEAVE-EXPOSE bridged routed REJECT DROP",
		"-A FORWARD -j DROP; " + weaveNet:          "DROP ACCEPT WEAVE-EXPOSE bridged routed",
		weaveNetRules + deny:                       "WEAVE-NPC NFLOG DROP bridged ACCEPT ACCEPT DROP routed",

		// These denials have worked between the containers, and go on working.
		":FORWARD ACCEPT; -A FORWARD -s 10.32.0.2 -d 10.32.0.3 -j DROP": "DROP bridged",
		"-A FORWARD -o weave -p tcp --dport 22 -j REJECT" + deny:        "REJECT bridged DROP routed",

		// The administrator has opened the chain for a part of the traffic.
		"-A FORWARD -i weave -o weave -j ACCEPT": "ACCEPT",
	} {
		h.restore("", ":FORWARD DROP; "+lines)
		h.ensure(exposedRules)
		require.Equal(t, want, h.targets(), lines)

		h.ensure(exposedRules)
		require.Equal(t, want, h.targets(), "after a restart: %s", lines)
	}
}

// TestLegacyEmergencyDenial inserts a rule that denies everything while the daemon runs.
func TestLegacyEmergencyDenial(t *testing.T) {
	h := newBareLegacyHost(t)
	for _, tt := range []struct{ before, change, want string }{
		{"; -A FORWARD -s 192.0.2.2 -j ACCEPT", "-I FORWARD -j DROP", "DROP bridged routed ACCEPT"},
		{"; -A FORWARD -s 192.0.2.2 -j ACCEPT", "-F FORWARD; -I FORWARD -j DROP", "DROP bridged routed"},
		{"", "-I FORWARD -j DROP", "DROP bridged routed"},

		// A firewall is loaded, or reloaded.
		{"", "-A INPUT -p udp -j REJECT; -A FORWARD -j REJECT", "bridged routed REJECT"},
		{"; -A FORWARD -j REJECT", "-F FORWARD; -A FORWARD -j REJECT", "bridged routed REJECT"},
	} {
		h.restore("", ":FORWARD ACCEPT"+tt.before)
		k, _ := h.keep()
		h.inspect(k)

		h.restore("--noflush", tt.change)
		h.inspect(k)
		require.Equal(t, tt.want, h.targets(), tt)

		// A restarted daemon adds the rule for an exposed subnet later than the others.
		h.ensure(firewall.Rules{Bridge: "weave"})
		h.ensure(exposedRules)
		require.Equal(t, tt.want, h.targets(), "after a restart: %v", tt)
	}
}

// hold takes the lock of iptables-legacy until the result is closed.
func (h legacyHost) hold() *os.File {
	lock, err := os.Open(h.lock)
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = lock.Close() })
	require.NoError(h.t, unix.Flock(int(lock.Fd()), unix.LOCK_EX))
	return lock
}

// TestLegacyLock checks that a daemon does not wait for the lock, and that a removal does.
func TestLegacyLock(t *testing.T) {
	h := newBareLegacyHost(t)
	h.restore("", ":FORWARD DROP; :WEAVE-CANARY -")
	k, loop := h.keep()

	lock := h.hold()
	began := time.Now()
	within(t, h, func() { loop.Pass(t.Context(), began) })
	require.Less(t, time.Since(began), 2*time.Second)
	require.Equal(t, exposedRules.Exposed, k.Status().Exposed, "the other rules are in effect")
	require.Contains(t, strings.Join(firewall.Texts(k.Status().Trouble), "\n"), "another program holds the lock")

	require.NoError(t, lock.Close())
	for h.targets() != "bridged routed" {
		require.Less(t, time.Since(began), repair.Interval*8/10, "the retry precedes the periodic inspection")
		time.Sleep(100 * time.Millisecond)
		within(t, h, func() { require.NoError(t, k.Check()) })
	}
	require.NotContains(t, h.sh("legacy iptables -S"), "WEAVE")
	require.Zero(t, k.Status().Repairs)

	held := h.hold()
	time.AfterFunc(3*time.Second, func() { _ = held.Close() })
	within(t, h, func() { require.NoError(t, firewall.Remove("weave")) })
	require.Empty(t, h.targets())
}

// TestLegacyLockCannotBeOpened checks that only the absence of a lock allows a change without it.
func TestLegacyLockCannotBeOpened(t *testing.T) {
	h := newBareLegacyHost(t)
	h.restore("", ":FORWARD DROP")

	require.NoError(t, os.Remove(h.lock))
	require.NoError(t, os.Symlink(h.lock, h.lock))
	within(t, h, func() {
		_, err := firewall.Ensure(exposedRules)
		require.ErrorIs(t, err, unix.ELOOP)
	})

	require.NoError(t, os.RemoveAll(filepath.Dir(h.lock)))
	require.NotEmpty(t, h.ensure(exposedRules).Added)
}
