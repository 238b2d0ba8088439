//go:build docker

package e2e

import (
	"context"
	"crypto/rand"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
)

// An entryPoint is a way to start a peer. Its commands run as root in /srv, which all users can read.
// The password is in /root/password, and $PEERS has the addresses of a daemon and of an impostor.
type entryPoint struct {
	name    string
	program string            // a directory below examples, which is built into /srv
	prepare func(*entryScene) // installs what the commands need

	bare   string // the command without a password
	remedy string // a pattern for its refusal

	start   string            // the command with a password and nothing else; it need not return
	deploy  func(*entryScene) // replaces start if a shell command is not enough
	sockets string            // all sockets that it opens, separated by commas; see [listeningSocket.String]

	attach func(*entryScene) // makes the network namespace "workload" a workload
	more   func(*entryScene) // further checks

	isolated bool // that workload is in a named network
}

const (
	withPassword  = "PASSWORD=$(cat /root/password) "
	daemonRemedy  = "no password is set.*--password-file FILE"
	exampleRemedy = "PASSWORD is not set; give all"
	stationPeers  = " --peer " + entryPeer + " --peer " + entryImpostor
)

// The sockets that several entry points open. Before you add a socket to a row, decide who may use it, and make
// sure that [outsider.probe] speaks its protocol.
const (
	lockPrefix = "unix @overweave/" // and the name of a bridge
	bridgeLock = lockPrefix + "weave"
	dnsSockets = "dns"             // TCP and UDP, at any addresses
	dnsSink    = "udp 127.0.0.1:0" // never read; see package dnshold

	meshSockets    = "tcp *:6783, udp *:6783"
	stationSockets = "tcp *:6790, udp *:6790"
	nodeSockets    = meshSockets + ", " + bridgeLock + ", " + dnsSockets + ", " + dnsSink
	daemonSockets  = nodeSockets + ", unix /run/weaver.sock"
	addonSockets   = meshSockets + ", " + bridgeLock + ", unix /weavedb/weaver.sock, tcp *:6781, tcp *:6782, tcp 127.0.0.1:6784"
)

var entryPoints = []entryPoint{
	{
		name:    "launch",
		prepare: installCommands,
		bare:    "weaver launch",
		remedy:  daemonRemedy,
		start:   `weaver launch --password "$(cat /root/password)" $PEERS`,
		sockets: daemonSockets,
		attach:  attachWithGateway,
	},
	{
		name:    "install",
		bare:    "/root/Downloads/weaver install",
		remedy:  daemonRemedy,
		start:   "WEAVE_" + withPassword + "/root/Downloads/weaver install $PEERS",
		sockets: daemonSockets,
		attach:  attachWithGateway,
	},
	{
		name:    "package",
		prepare: unpackPackage,
		bare:    "systemctl enable --now weaver || weaver status",
		remedy:  daemonRemedy,
		start:   `printf 'WEAVE_PASSWORD=%s\nPEERS="%s"\n' $(cat /root/password) "$PEERS" >>/etc/default/weaver; systemctl start weaver`,
		sockets: daemonSockets + ", tcp 127.0.0.1:6784",
		attach:  attachWithGateway,
	},
	{
		name:    "weave",
		prepare: installCommands,
		bare:    "weave launch",
		remedy:  "no password is set.*--password",
		start:   `weave launch --password "$(cat /root/password)" $PEERS`,
		sockets: meshSockets + ", " + bridgeLock + ", " + dnsSockets + ", tcp 127.0.0.1:6784, tcp 127.0.0.1:6782, " +
			"unix /run/weaver.sock, unix /run/docker/plugins/weavemesh.sock, unix /var/run/weave/weave.sock",
		attach: attachWithGateway,
	},
	{
		name:    "ui",
		prepare: installCommands,
		bare:    "weaver ui $PEERS",
		remedy:  daemonRemedy,
		start:   "WEAVE_" + withPassword + "weaver ui $PEERS",
		sockets: "tcp 127.0.0.1:0, udp *:0",
	},
	{
		name:    "proxy",
		program: "weaver/weaver-station",
		bare:    asOwner + "./weaver-station proxy" + stationPeers,
		remedy:  daemonRemedy,
		start:   "WEAVE_" + withPassword + asOwner + "./weaver-station proxy" + stationPeers,
		sockets: stationSockets + ", tcp 127.0.0.1:1080, tcp [::1]:1080",
		more:    checkProxyUsers,
	},
	{
		name:    "forward",
		program: "weaver/weaver-station",
		bare:    asOwner + "./weaver-station forward 8080:web:80" + stationPeers,
		remedy:  daemonRemedy,
		start:   "WEAVE_" + withPassword + asOwner + "./weaver-station forward 8080:web:80 8081:web:81" + stationPeers,
		sockets: stationSockets + ", tcp 127.0.0.1:8080, tcp [::1]:8080, tcp 127.0.0.1:8081, tcp [::1]:8081",
		more:    checkForwardUsers,
	},
	{
		name:    "manifest",
		prepare: startControlPlane,
		bare:    "weaver cluster manifest",
		remedy:  "(?s)--password-secret weave-passwd.*kubectl create secret",
		deploy:  deployAddon("weaver cluster manifest --password-secret weave-passwd | kubectl apply --validate=false -f -"),
		sockets: addonSockets,
		attach:  attachPod,
	},
	{
		name:    "chart",
		prepare: startControlPlane,
		bare:    "weaver cluster manifest --helm-chart >chart.tgz; helm install weaver chart.tgz -n kube-system",
		remedy:  "(?s)passwordSecret=weave-passwd.*kubectl create secret",
		deploy:  deployAddon("helm install weaver chart.tgz -n kube-system --set passwordSecret=weave-passwd"),
		sockets: addonSockets,
		attach:  attachPod,
	},
	example("hello", "", "tcp *:6783"),
	example("counter", "", "tcp *:6783"),
	example("presence", "", "tcp *:6783"),
	example("kv", "-listen 0.0.0.0:6783", "tcp *:6783, unix kv.sock"), // by default it has only local peers
	example("ethernet", "-name anna", meshSockets+", "+lockPrefix+"ow0, "+dnsSockets),
	{
		name:    "raft",
		program: "raft",
		bare:    "./raft -id kv-0",
		remedy:  exampleRemedy,
		start:   "KV_" + withPassword + "./raft -id kv-0 $PEERS",
		sockets: "tcp *:6783, unix data/kv-0.sock",
	},
	{
		name:    "station",
		program: "station",
		bare:    "./station anna",
		remedy:  exampleRemedy,
		start:   "cp -p /root/password .; sleep infinity | PASSWORD=$(cat password) ./station anna $PEERS",
		sockets: stationSockets,
		more:    checkStationHidesFiles,
	},
	{
		name:    "containers",
		program: "containers",
		bare:    "./containers",
		remedy:  exampleRemedy,
		start:   withPassword + "./containers $PEERS",
		sockets: nodeSockets + ", unix containers.sock",
		attach:  attachViaExample,
	},
	{
		name:    "sandbox",
		program: "sandbox",
		prepare: func(s *entryScene) {
			s.writeFile("/srv/jobs.json", `[{"Name": "job", "Tenant": "shop", "AllowTo": "any", "Command": ["sleep", "1234"]}]`)
		},
		bare:    "./sandbox jobs.json",
		remedy:  exampleRemedy,
		start:   withPassword + "./sandbox jobs.json $PEERS",
		sockets: nodeSockets,
		attach:  adoptJob,

		isolated: true,
	},
}

// example returns the row of a small example that needs no further steps.
func example(name, args, sockets string) entryPoint {
	command := "./" + name + " " + args
	return entryPoint{
		name:    name,
		program: name,
		bare:    command,
		remedy:  exampleRemedy,
		start:   withPassword + command + " $PEERS",
		sockets: sockets,
	}
}

// TestEntryPoints starts every entry point with the fewest possible options, each on a new machine. A
// stranger on the LAN, a workload and an unprivileged user must achieve nothing.
func TestEntryPoints(t *testing.T) {
	t.Parallel()
	for _, e := range entryPoints {
		t.Run(e.name, func(t *testing.T) {
			t.Parallel()
			s := newEntryScene(t, e)

			refusal, err := s.try(inScene(e.bare))
			require.Error(t, err, "it runs without a password")
			require.Regexp(t, e.remedy, refusal)
			require.Empty(t, s.sockets(), "it has refused to run, but listens")

			if e.deploy != nil {
				e.deploy(s)
			} else {
				s.background(e.start)
			}
			waitFor(t, func() bool { return len(s.peer.report().Router.Connections) > 0 })
			s.startWeb()

			outsiders := []outsider{s.stranger(), s.localUser(nobody)}
			if e.attach != nil {
				e.attach(s)
				outsiders = append(outsiders, s.workload(e.isolated))
			}

			listed := strings.Split(e.sockets, ", ")
			require.EventuallyWithT(t, func(t *assert.CollectT) {
				assert.Subset(t, socketNames(s.sockets()), listed)
			}, waitAtMost, 10*lookEvery)

			sockets := s.sockets()
			for _, o := range outsiders {
				o.probe(t, sockets)
			}
			s.impostor.check(t)
			s.checkPasswordIsPrivate()
			assert.ElementsMatch(t, listed, socketNames(s.sockets()), "the row must list every socket")

			if e.more != nil {
				e.more(s)
			}
		})
	}
}

// The addresses on the LAN of an [entryScene].
const (
	entryMachine  = "192.0.2.1"
	entryPeer     = "192.0.2.2"
	entryImpostor = "192.0.2.3"
	entryStranger = "192.0.2.4"
	entryAPI      = "192.0.2.5"
)

// entryPassword is not a constant, because a search for it would find the test binary on the machine.
var entryPassword = rand.Text()

// An entryScene is the machine on which an entry point runs, and the other hosts on its LAN.
type entryScene struct {
	*machine
	peer     *member        // a daemon with the password
	web      *lab.Namespace // its container, which serves a page on port 80
	impostor *impostorPeer

	foreign []listeningSocket // the sockets of systemd and Docker
}

func newEntryScene(t *testing.T, e entryPoint) *entryScene {
	s := &entryScene{machine: newMachines(t, docker.Old)[0]}
	s.boot()
	s.sh("mkdir -p /srv /etc/default; ip netns add workload")
	require.NoError(t, os.WriteFile(s.Path("/root/password"), []byte(entryPassword), 0o600))

	if e.program != "" {
		build := exec.CommandContext(t.Context(), "go", "build", "-C", filepath.Join("../../..", e.program), "-ldflags=-s", "-o", s.Path("/srv"))
		out, err := build.CombinedOutput()
		require.NoError(t, err, string(out))
		s.sh("chmod 755 /srv/*")
	}
	if e.prepare != nil {
		e.prepare(s)
	}

	s.peer = &member{host: addHost(t, s.lab, entryPeer)}
	s.plugIn(s.peer.Host, entryPeer)
	s.peer.args = slices.DeleteFunc(s.peer.args, func(arg string) bool { return arg == "--no-dns" })
	s.peer.peers = []string{"--mode=bridge", "--ipalloc-init=consensus=1", "--password", entryPassword}
	s.peer.env = []string{labVariable + "="}
	s.peer.run(weaverPath(t))

	s.impostor = startImpostor(t, s.addHost(entryImpostor))
	s.foreign = s.sockets()
	return s
}

// startWeb starts the peer's container. It must wait for the entry point's connection, because the peer and the
// add-on would otherwise each create an address ring.
func (s *entryScene) startWeb() {
	s.web = s.peer.tenant("web", api.AttachRequest{Names: []string{"web"}}).Namespace
	servePage(s.t, s.web, "the page")
}

func (s *entryScene) addHost(addr string) *lab.Host {
	h, err := s.lab.Host(addr)
	require.NoError(s.t, err)
	s.plugIn(h, addr)
	return h
}

func (s *entryScene) plugIn(h *lab.Host, addr string) {
	_, err := s.lan.Join(h, netip.MustParsePrefix(addr+"/24"))
	require.NoError(s.t, err)
}

// inScene gives a command the directory and the variables that an [entryPoint] expects. Commands on a
// machine do not inherit the test's environment, so [labVariable] is not set.
func inScene(command string) string {
	return "cd /srv; umask 022; PEERS='" + entryPeer + " " + entryImpostor + "'; " + command
}

// background starts a command that runs at most until the machine is switched off.
func (s *entryScene) background(command string) {
	log, err := os.Create(filepath.Join(s.t.TempDir(), "log"))
	require.NoError(s.t, err)
	defer log.Close()

	cmd := s.Command(context.Background(), "sh", "-ec", inScene(command))
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(s.t, cmd.Start())

	s.t.Cleanup(func() {
		if s.t.Failed() {
			text, _ := os.ReadFile(log.Name())
			s.t.Logf("%s:\n%.4000s", command, text)
		}
	})
}

// checkPasswordIsPrivate searches the files and the processes of the machine as the user nobody.
func (s *entryScene) checkPasswordIsPrivate() {
	// The decoy proves that the search works. grep fails because there are files that it cannot open.
	s.sh("install -m 644 /root/password /var/decoy")
	const search = "grep -rlsF -D skip -f - /etc /home /root /run /srv /tmp /var /proc/[0-9]*/cmdline /proc/[0-9]*/environ </root/password"
	assert.Equal(s.t, "/var/decoy", s.sh(asUser(nobody)+search+" || true"), "the user nobody can read the password")
}

func installCommands(s *entryScene) {
	s.sh("install Downloads/weaver /usr/local/bin/; ln -s weaver /usr/local/bin/weave")
}

// unpackPackage installs the files that both kinds of packages contain, and runs their script.
// "make test-package" installs the real package.
func unpackPackage(s *entryScene) {
	const files = "../../../../internal/tools/release/files/"
	for _, file := range []string{"../systemdunit/weaver.service", files + "weaver.default", files + "postinstall.sh"} {
		s.upload(file, "/root/"+filepath.Base(file))
	}

	s.sh(`install Downloads/weaver /usr/bin/
		install -m 644 weaver.service /usr/lib/systemd/system/
		install -m 600 weaver.default /etc/default/weaver
		sh postinstall.sh`)
}

// attachWithGateway gives the workload a route to its host, without which it would reach no port.
func attachWithGateway(s *entryScene) {
	s.sh("weaver expose; weaver attach --default-route /run/netns/workload")
}

func attachViaExample(s *entryScene) {
	s.await("test -S /srv/containers.sock")
	conn, err := s.localUser(0).dial("unix", "containers.sock")
	require.NoError(s.t, err)
	defer conn.Close()

	_, err = io.WriteString(conn, "PUT /web?netns=workload HTTP/1.0\r\n\r\n")
	require.NoError(s.t, err)
	response, err := io.ReadAll(conn)
	require.NoError(s.t, err)
	require.Contains(s.t, string(response), "200 OK")

	// The example sets no default route, but the workload's root user can add one.
	s.sh(`ip -n workload route add default via $(ip -4 -brief address show weave | grep -o '10\.[0-9.]*')`)
}

// adoptJob names the network namespace in which examples/sandbox runs "sleep 1234".
func adoptJob(s *entryScene) {
	const job = `grep -lsxaP 'sleep\x001234\x00' /proc/[0-9]*/cmdline | cut -d / -f 3`
	s.await(job + " | grep .")
	s.sh("ip netns delete workload; ip netns attach workload $(" + job + ")")
}
