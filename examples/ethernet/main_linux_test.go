package main

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/steady"
)

// asProgram has the test binary run the program.
const asProgram = "ETHERNET_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	labtest.Main(m)
}

func TestIsShort(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	require.Less(t, strings.Count(string(source), "\n"), 120)
}

func TestUserSpace(t *testing.T) {
	labtest.Require(t)
	labtest.RequireTAP(t)

	anna, ben := twoHosts(t, "bridge")
	ben.restart()
	anna.requireReaches(ben)
}

// TestKernel restarts each daemon while the other host pings its host.
func TestKernel(t *testing.T) {
	for mode, needs := range map[string][]lab.Feature{
		"bridged_vxlan":  {lab.NFTables, lab.ESP},
		"bridged_fastdp": {lab.NFTables, lab.ESP, lab.OpenVSwitch},
		"fastdp":         {lab.NFTables, lab.ESP, lab.OpenVSwitch},
	} {
		t.Run(mode, func(t *testing.T) {
			if !labtest.RequireQuietKernel(t, needs...) {
				return
			}
			anna, ben := twoHosts(t, mode)

			traffic := steady.New(1)
			defer traffic.Close()
			require.NoError(t, traffic.Ping("anna to ben", anna.host, ben.addr, nil))
			require.NoError(t, traffic.Ping("ben to anna", ben.host, anna.addr, nil))
			take := func() steady.Report {
				report, err := traffic.Take(anna.ctx, 5*time.Second)
				require.NoError(t, err)
				return report
			}
			anna.awaitKernel(ben, take)

			for _, d := range []*daemon{ben, anna} {
				d.restart()
				time.Sleep(2 * time.Second) // covers the new keys and flows of the next run
				for _, result := range take() {
					t.Log(result)
					require.True(t, result.Flawless(), result)
				}
			}
		})
	}
}

// A daemon is the program on one host.
type daemon struct {
	t    *testing.T
	ctx  context.Context
	host *lab.Host
	dir  string
	name string
	args []string

	addr    netip.Addr
	process *os.Process
	stop    func()
}

// twoHosts starts two daemons, and returns when they reach each other.
func twoHosts(t *testing.T, mode string) (anna, ben *daemon) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)

	l := labtest.New(t)
	newDaemon := func(name string, peers ...string) *daemon {
		host, err := l.Host(name)
		require.NoError(t, err)
		return &daemon{t: t, ctx: ctx, host: host, dir: labtest.TempDir(t), name: name, args: append([]string{"-name", name, "-mode", mode}, peers...)}
	}
	anna, ben = newDaemon("anna"), newDaemon("ben", "192.0.2.1")
	_, err := l.Link(anna.host, ben.host, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)

	for _, d := range []*daemon{anna, ben} {
		d.addr = d.start()
		t.Cleanup(func() { d.stop() })
	}
	require.NotEqual(t, anna.addr, ben.addr)
	anna.requireReaches(ben)
	return anna, ben
}

// start runs the program, and returns the address that it prints.
func (d *daemon) start() netip.Addr {
	cmd := d.host.Command(d.ctx, "/proc/self/exe", d.args...)
	cmd.Dir, cmd.Env, cmd.Stderr = d.dir, append(os.Environ(), asProgram+"=1", "PASSWORD=k8Tz0qLw5RbN3vXe7HcJ1mYd"), d.t.Output()
	out, err := cmd.StdoutPipe()
	require.NoError(d.t, err)
	require.NoError(d.t, cmd.Start())

	d.process = cmd.Process
	d.stop = func() {
		require.NoError(d.t, cmd.Process.Signal(os.Interrupt))
		require.NoError(d.t, cmd.Wait())
	}

	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(d.t, err)
	return netip.MustParseAddr(strings.TrimSpace(line))
}

func (d *daemon) restart() {
	d.stop()
	require.Equal(d.t, d.addr, d.start())
}

// requireReaches resolves the name of another host, and connects to that host.
func (d *daemon) requireReaches(other *daemon) {
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return d.host.DialContext(ctx, network, d.addr.String()+":53")
	}}

	var found []string
	for len(found) == 0 && d.ctx.Err() == nil { // until the name has arrived
		found, _ = resolver.LookupHost(d.ctx, other.name+".weave.local.")
	}
	require.Equal(d.t, []string{other.addr.String()}, found)

	conn, err := d.host.DialContext(d.ctx, "tcp", other.addr.String()+":53")
	require.NoError(d.t, err)
	require.NoError(d.t, conn.Close())
}

// awaitKernel returns when the kernels forward the pings by themselves, which shows while a daemon is frozen.
func (d *daemon) awaitKernel(other *daemon, take func() steady.Report) {
	const freeze = 300 * time.Millisecond

	for d.ctx.Err() == nil {
		time.Sleep(time.Second)
		take()

		for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
			require.NoError(d.t, errors.Join(d.process.Signal(signal), other.process.Signal(signal)))
			time.Sleep(freeze)
		}
		if report := take(); report[0].Flawless() && report[0].Longest < freeze/2 {
			return
		}
	}
	d.t.Fatal("the kernels do not forward the pings")
}
