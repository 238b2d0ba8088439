package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// withoutNFTables is the script of TestWithoutNFTables. The second host is a network namespace.
const withoutNFTables = `
step "before" check

ip link add lan type veth; ip addr add 192.0.2.1/24 dev lan; ip link set lan up
sandbox; other=$ns
b() { nsenter -n$other "$@"; }
nsenter -n$other sleep 100000 &
until [ $(readlink /proc/$!/ns/net) != $(readlink /proc/self/ns/net) ]; do sleep 1; done
ip link set veth0 netns $!
b ip addr add 192.0.2.2/24 dev veth0; b ip link set veth0 up; b ip link set lo up

export WEAVE_PASSWORD=Zq3vX8mK1pT6wR9nB4sL
start() { launch --ipalloc-init seed=02::1,02::2 --no-dns=false "$@"; }
b weaver launch --http-addr $api --allow-tcp-control --db-prefix /tmp/db2/ --name 02::2 --resolv-conf /dev/null \
	--ipalloc-init seed=02::1,02::2 192.0.2.1 2> /dev/null &
start --expose --no-masquerade
until b weaver status connections --http-addr $api | grep -q established; do sleep 1; done

step "attach" attach --default-route; near=$ns
in_near() { nsenter -n$near "$@"; }
gateway=$(in_near ip route | awk '/default/ { print $3 }')
sandbox; far=$(b weaver attach --http-addr $api --service web $ns); far=${far%/*}
step "traffic" in_near ping -c 1 -w 60 $far
step "expose" ping -c 1 -w 60 $far
step "service" sh -c "nsenter -n$near nslookup -type=a web.weave.local $gateway | grep -x 'Address: $far'"
step "guest" w attach --tap guest
step "status" w status
step "check" w check --timeout 5m

step "rules" attach --allow-to none
step "exit" attach --routes exit
step "gateway" w route add 192.0.2.0/24
step "create" w network create blue
step "member" attach --network blue
step "expose network" w network expose blue
step "remove" w network remove blue
stop
step "guard" w launch --db-prefix /tmp/db/ --name 02::1 --no-dns --spoof-guard

# Docker makes FORWARD drop by default, and br_netfilter subjects the overlay to that chain.
export DOCKER_HOST=unix:///run/docker.sock DOCKER_RAMDISK=1 XTABLES_LIBDIR=/xtables
mount -t cgroup2 none /sys/fs/cgroup; modprobe br_netfilter
mkdir -p /var/lib/docker; mount -t tmpfs none /var/lib/docker; ln -s /run /var/run
echo 0 > /proc/sys/net/ipv4/ip_forward
containerd --address /run/containerd.sock 2> /tmp/docker.log & # dockerd would not wait for it on an emulated CPU
until grep -q 'successfully booted' /tmp/docker.log; do kill -0 $! || break; sleep 1; done
dockerd --host $DOCKER_HOST --containerd /run/containerd.sock --storage-driver vfs \
	--userland-proxy=false --userland-proxy-path /bin/true 2>> /tmp/docker.log &
until docker version > /dev/null 2>&1; do kill -0 $! || { cat /tmp/docker.log; poweroff -f; }; sleep 1; done
tar cf /tmp/image.tar /bin/busybox
step "image" docker import /tmp/image.tar busybox

start --expose --plugin
step "defaults" w check --timeout 5m
step "filtered" in_near ping -c 1 -w 60 $far
step "closed" iptables -S FORWARD
stop

start --expose --plugin --no-masquerade --allow-docker-bridge
until docker network inspect weave > /dev/null 2>&1; do sleep 1; done
step "plugin" docker run --rm --pull never --network weave --dns 172.17.0.1 busybox /bin/busybox ping -c 1 -w 60 web.weave.local
step "with Docker" w check --timeout 5m
stop

step "log" cat /tmp/log
step "reset" w reset --db-prefix /tmp/db/
step "left" sh -c "{ ip -o link; iptables -S; } | grep 'weave\|vethwe\|datapath'"
`

// TestWithoutNFTables boots a kernel without nftables, such as that of some Jetson boards, beside
// Docker with iptables-legacy. It holds the check and the manual to what works there.
func TestWithoutNFTables(t *testing.T) {
	requireQemuTier(t)

	// The first kernel rejects each request for nftables, and forwards in user space for lack of
	// Open vSwitch. The second has no netfilter sockets.
	for name, absent := range map[string]string{
		"nf_tables": "nf_tables.ko nft_*.ko openvswitch.ko",
		"nfnetlink": "nf_tables.ko nft_*.ko nfnetlink*.ko nf_conntrack_netlink.ko",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const forDocker = "iptable_filter iptable_nat xt_MASQUERADE xt_addrtype xt_comment xt_conntrack xt_nat xt_tcpudp"
			withhold := "for name in " + absent + `; do find /lib/modules -name "$name" | xargs rm; done; depmod` + "\n"

			expectWithoutNFTables(t, runSteps(t, lab.Machine{
				Kernel:  toolbox.DefaultKernel(),
				Modules: append(documentedModules(), strings.Fields(forDocker)...),
				Files:   legacyDocker(t),
				Memory:  "2G",
				Script:  withhold + withoutNFTables,
			}))
		})
	}
}

func expectWithoutNFTables(t *testing.T, steps map[string]string) {
	const cause = "the kernel module nf_tables is not installed"
	works := fromManual(t, "docs/reference/host.md", `(?s)### Without nftables\n.*?these still work: (.*?)\.\n`)

	expectStep(t, steps, "before", "0", cause+"; unavailable:", "these still work: "+works+"\n")
	for _, name := range []string{"attach", "traffic", "expose", "service", "guest", "create", "remove", "image", "filtered", "plugin", "reset"} {
		expectStep(t, steps, name, "0")
	}
	expectStep(t, steps, "status", "0", "encrypted")
	assert.NotContains(t, steps["status"], "Unhealthy")

	// The steps above have sent real traffic. The check's own packets have only seconds to arrive,
	// which is too little for two daemons and Docker on an emulated CPU.
	for _, name := range []string{"check", "with Docker"} {
		assert.Contains(t, steps[name], "these still work", name)
		assert.Contains(t, steps[name], "IPv4 packets to a container on this host", name)
		assert.NotRegexp(t, `(?m)^failed +(kernel|daemon|firewall)`, steps[name], name)
	}

	// A protection that was asked for fails closed.
	for _, name := range []string{"rules", "exit", "gateway", "member", "expose network", "guard"} {
		expectStep(t, steps, name, "1", cause)
	}
	expectStep(t, steps, "defaults", "1", "cannot keep the containers on docker0 away", "masquerade the containers' traffic", "--allow-docker-bridge")
	expectStep(t, steps, "closed", "0", "-P FORWARD DROP", "-i weave -o weave")
	assert.Equal(t, 1, strings.Count(steps["closed"], "-o weave"), "routed traffic must wait for its masquerading")

	assert.NotContains(t, steps["log"], "notifications unavailable")
	assert.NotContains(t, steps["log"], "overweave-services")
	expectStep(t, steps, "left", "1")
}

// legacyDocker returns the files of Debian's Docker and of iptables-legacy for a machine, with the
// libraries in /lib and the extensions of iptables in /xtables.
func legacyDocker(t *testing.T) map[string][]byte {
	root := labtest.RequirePath(t, toolbox.Docker20(), "root")

	// The tool omits the packages that this system has installed.
	find := func(pattern string) []string {
		for _, dir := range []string{root, ""} {
			if list, _ := filepath.Glob(dir + pattern); len(list) > 0 { // the patterns are valid
				return list
			}
		}
		require.Failf(t, "missing file", "%s", pattern)
		return nil
	}

	sources := map[string]string{"/bin/iptables": find("/usr/sbin/xtables-legacy-multi")[0]}
	for _, name := range []string{"docker", "dockerd", "containerd", "containerd-shim-runc-v2", "runc"} {
		sources["/bin/"+name] = find("/usr/*bin/" + name)[0]
	}
	for _, path := range find("/usr/lib/*-linux-gnu/xtables/*.so") {
		sources["/xtables/"+filepath.Base(path)] = path
	}

	ldd := exec.CommandContext(t.Context(), labtest.RequireTool(t, "ldd", "libc-bin"))
	ldd.Env = append(os.Environ(), "LD_LIBRARY_PATH="+strings.Join(find("/usr/lib/*-linux-gnu"), ":"))
	for _, path := range sources {
		ldd.Args = append(ldd.Args, path)
	}
	out, err := ldd.Output()
	require.NoError(t, err)

	// The programs name their loader by its path, and the libraries only by their names.
	for _, match := range regexp.MustCompile(`(?m)^\t(?:(\S+) => )?(/\S+)`).FindAllStringSubmatch(string(out), -1) {
		if name, path := match[1], match[2]; name == "" {
			sources[path] = path
		} else {
			sources["/lib/"+name] = path
		}
	}

	files := map[string][]byte{}
	for name, path := range sources {
		files[name], err = os.ReadFile(path)
		require.NoError(t, err)
	}
	return files
}
