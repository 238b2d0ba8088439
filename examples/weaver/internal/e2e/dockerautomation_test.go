//go:build docker

package e2e

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/rig/ordinary"
)

// An inventory is a cluster on which automation runs each command on all hosts at once.
type inventory []*machine

const (
	installEverywhere = "Downloads/weaver install --password-file password --plugin 192.0.2.1 192.0.2.2 192.0.2.3"

	installedPassword = "k7Qm2ZxW9cVb4NpL6tRy8HsD"
	rotatedPassword   = "Zr4Tq8Lm1Xv6Bn3Kc9Wd2Hs7"
)

func newInventory(t *testing.T) inventory {
	hosts := inventory(newMachines(t, docker.Old, docker.Old, docker.Old))
	for _, m := range hosts {
		m.boot()
	}

	hosts.change("echo " + installedPassword + " >password; " + installEverywhere)
	return hosts
}

// run runs a command on all hosts at once, and returns the error of each host.
func (hosts inventory) run(command string) []error {
	errs := make([]error, len(hosts))

	var commands sync.WaitGroup
	for i, m := range hosts {
		commands.Go(func() {
			if out, err := m.try(command); err != nil {
				errs[i] = fmt.Errorf("%s: %w: %s", m.addr.Addr(), err, out)
			}
		})
	}
	commands.Wait()

	return errs
}

// change runs a command that must succeed everywhere, and waits until the cluster is whole.
func (hosts inventory) change(command string) {
	require.NoError(hosts[0].t, errors.Join(hosts.run(command)...), command)
	for _, m := range hosts {
		m.await(fmt.Sprintf("test $(weaver status connections | grep -c established) = %d", len(hosts)-1))
	}
}

// refuse runs a command that must fail everywhere with the given text, and must restart no daemon.
func (hosts inventory) refuse(command, want string) {
	t := hosts[0].t
	before := hosts.invocations()

	for _, err := range hosts.run(command) {
		require.ErrorContains(t, err, want, command)
	}
	require.Equal(t, before, hosts.invocations(), command)
}

// invocations returns an ID for each daemon, which changes with every restart.
func (hosts inventory) invocations() (ids []string) {
	for _, m := range hosts {
		ids = append(ids, m.invocation())
	}
	return ids
}

func (m *machine) recordProblems(c *ordinary.Case) {
	var shown []string
	for _, p := range problems.Of(m.report()) {
		shown = append(shown, p.Text)
	}
	c.Problems(m.addr.Addr().String(), shown)
}

// TestDockerOverlappingChanges checks that all hosts refuse a change whose undo on some hosts would split
// the cluster, and that the remedy in each refusal works on all hosts at once.
func TestDockerOverlappingChanges(t *testing.T) {
	t.Parallel()
	hosts := newInventory(t)

	hosts.refuse("echo "+rotatedPassword+" >password; "+installEverywhere, "share no password")
	hosts.refuse("weaver set --password-file password", "share no password")

	// An upgrade applies the edits of the settings file.
	hosts.refuse("cp password /etc/password; sed -i.saved s,/var/lib/weaver/,/etc/, /etc/default/weaver; weaver install", "share no password")
	hosts.change("mv /etc/default/weaver.saved /etc/default/weaver")

	for _, list := range []string{installedPassword + " " + rotatedPassword, rotatedPassword + " " + installedPassword, rotatedPassword} {
		hosts.change(`printf '%s\n' '# keyring' ` + list + " >password; " + installEverywhere)
	}

	hosts.refuse("weaver set --unset password-file --min-security none", "lack the password")
	hosts.change("weaver set --min-security none")
	hosts.change("weaver set --unset password-file --overlays sleeve")

	hosts.refuse(installEverywhere, "require a password")
	hosts.refuse("weaver set --overlays sleeve2", "--overlays sleeve,sleeve2")
	hosts.change("weaver set --password-file password --min-security none --overlays sleeve,sleeve2")
	hosts.change("weaver set --min-security pake --overlays sleeve2")

	const move = "weaver install --password-file password --plugin --port 7000 192.0.2.1:7000 192.0.2.2:7000 192.0.2.3:7000"
	hosts.refuse(move, "leave the address")
	hosts.change(move + " 192.0.2.1:6783 192.0.2.2:6783 192.0.2.3:6783")

	hosts.change("echo " + installedPassword + " >password; weaver set --password-file password --force")
}

// TestOrdinaryDayAutomation repeats the installation on all hosts at once, while the container on each
// host keeps fetching a page from the next host's container.
func TestOrdinaryDayAutomation(t *testing.T) {
	t.Parallel()
	hosts := newInventory(t)

	for i, m := range hosts {
		require.NoError(t, m.Import(m.context(), "box", containerScript))
		m.sh(fmt.Sprintf("docker run -d --name web%d --network weave --env OTHER=web%d box", i, (i+1)%len(hosts)))
	}
	const fetch = `docker exec $(docker ps --quiet) sh -c 'timeout 20 wget -qO- http://$OTHER'`
	for _, m := range hosts {
		m.await(fetch)
	}

	// The restarts are a case of their own, so that they cannot excuse a failed command or request.
	work := ordinary.Begin(t, ordinary.Automation, "commands and containers")
	restarts := ordinary.Begin(t, ordinary.Automation, "nothing restarts")

	for _, command := range []string{installEverywhere, "Downloads/weaver install", "weaver set --plugin", "weaver set | weaver install --config /dev/stdin"} {
		before := hosts.invocations()
		work.Call(command, func() error { return errors.Join(hosts.run(command)...) })
		work.Call("fetch a page", func() error { return errors.Join(hosts.run(fetch)...) })

		for i, id := range hosts.invocations() {
			var err error
			if id != before[i] {
				err = errors.New("the daemon has restarted")
			}
			restarts.Called(command, err)
			hosts[i].recordProblems(work)
		}
	}

	// The containers log only their failures.
	for _, err := range hosts.run("! docker logs $(docker ps --quiet) 2>&1 | grep .") {
		work.Called("fetch pages during the commands", err)
	}
}
