package addon

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
)

// Environment holds the add-on's settings, which come from the same environment variables as in
// Weave Net.
type Environment struct {
	Node     string
	Host     string   // mount point of the host's file system
	Peers    []string // if empty, the peers come from the API server
	Flags    []string // for the daemon
	Control  string   // the daemon's control socket
	Expose   string   // fixed overlay address for the host
	Policies bool
	Hairpin  bool
	Init     bool   // an init container has installed the host's files
	WeaveNet string // data file of Weave Net
}

// control is the name of the control socket in the folder of the daemon's files. On the host its path is [cni.ClusterSocket].
const control = "weaver.sock"

// ReadEnvironment reads the settings with the function getenv.
func ReadEnvironment(getenv func(string) string) Environment {
	prefix := cmp.Or(getenv("DB_PREFIX"), "/weavedb/weave-net")
	dir := filepath.Dir(prefix)
	e := Environment{
		Node: getenv("HOSTNAME"), Host: cmp.Or(getenv("HOST_ROOT"), "/host"), Peers: strings.Fields(getenv("KUBE_PEERS")),
		Control: filepath.Join(dir, control), Expose: getenv("WEAVE_EXPOSE_IP"),
		Policies: getenv("EXPECT_NPC") != "0", Hairpin: getenv("HAIRPIN_MODE") != "false", Init: getenv("INIT_CONTAINER") == "true",
		WeaveNet: prefix + "data.db",
	}
	e.Flags = []string{
		"--no-dns", "--routes=none", "--http-addr=" + e.Control, "--db-prefix=" + filepath.Join(dir, "weaver-"), "--nickname=" + e.Node,
		"--weave-addr=" + cmp.Or(getenv("WEAVE_HTTP_ADDR"), "127.0.0.1:6784"), "--metrics-addr=" + cmp.Or(getenv("WEAVE_METRICS_ADDR"), "0.0.0.0:6782"),
	}
	if e.Expose == "" {
		e.Flags = append(e.Flags, "--expose")
	}
	if getenv("NO_MASQ_LOCAL") != "0" {
		e.Flags = append(e.Flags, "--no-masq-local")
	}
	if getenv("WEAVE_NO_FASTDP") != "" {
		e.Flags = append(e.Flags, "--mode=bridge")
	}
	for _, v := range [][2]string{
		{"IPALLOC_RANGE", "ipalloc-range"}, {"IPALLOC_INIT", "ipalloc-init"}, {"WEAVE_MTU", "mtu"}, {"WEAVE_STATUS_ADDR", "status-addr"},
		{"CONN_LIMIT", "conn-limit"},
	} {
		if value := strings.TrimSpace(getenv(v[0])); value != "" {
			e.Flags = append(e.Flags, fmt.Sprintf("--%s=%s", v[1], value))
		}
	}
	e.Flags = append(e.Flags, strings.Fields(getenv("EXTRA_ARGS"))...)
	return e
}
