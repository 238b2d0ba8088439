package weave

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

// launchOptions are the arguments of launch, translated to those of this project's daemon.
type launchOptions struct {
	args     []string // for the daemon, without those below
	peers    []string
	ignored  []string // options without a meaning for this daemon
	password string
	port     string
	subnets  string          // the address range; "" disables allocation
	chosen   bool            // the user gave the address range
	once     bool            // --no-restart
	given    map[string]bool // the options that the user gave; false for those given as =false
}

// valued are the options of Weave Net with a value. Others have one only after "=".
var valued = strings.Fields(`host port min-protocol-version name nickname password log-level profile conn-limit bufsz mtu http-addr status-addr
	metrics-addr ipalloc-init ipalloc-range iprange ipalloc-default-subnet docker-api dns-domain dns-listen-address dns-ttl
	dns-fallback-timeout resolv-conf weave-bridge docker-bridge datapath trusted-subnets db-prefix proc-path host-root
	peer-discovery-url token advertise-address plugin-socket plugin-mesh-socket H hostname-from-label hostname-match
	hostname-replacement tlscacert tlscert tlskey
	mode shortcut overlays max-port-macs dns-allow ipalloc-reclaim-after ipalloc-grace import network-policies password-file min-security operator-key config`)

// protective are the options that must not be ignored when they are mistyped, because the daemon
// would run without the protection that they enable.
var protective = []string{"password", "password-file", "min-security", "operator-key", "network-policies", "tlsverify"}

// translated are options that this daemon has under other names.
var translated = map[string][]string{"no-fastdp": {"--mode=bridge", "--no-tap"}, "no-bridged-fastdp": {"--mode=fastdp"}}

// largestMTU is the MTU of Weave Net's containers without fast datapath: that of a packet socket.
const largestMTU = "65535"

// parseLaunch translates the arguments of launch. supported reports whether the daemon has an option.
func parseLaunch(args []string, supported func(string) bool) (o launchOptions, err error) {
	o.given, o.subnets = map[string]bool{}, defaultRange
	for i := 0; i < len(args); i++ {
		if !strings.HasPrefix(args[i], "-") {
			o.peers = append(o.peers, args[i])
			continue
		}
		name, value, assigned := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		if slices.Contains(valued, name) && !assigned {
			if i++; i == len(args) {
				return o, fmt.Errorf("option --%s needs a value", name)
			}
			value, assigned = args[i], true
		}
		o.add(name, value, assigned, supported)
	}
	for _, name := range o.ignored {
		for _, meant := range protective {
			if name != meant && userinput.Resembles(name, meant) {
				return o, fmt.Errorf("unknown option %s; did you mean --%s?", dashes(name), meant)
			}
		}
		if slices.Contains(protective, name) || strings.HasPrefix(strings.ToLower(name), "tls") {
			return o, fmt.Errorf("option %s is not supported, and the daemon would run without its protection", dashes(name))
		}
	}
	if o.given["resume"] && len(o.peers) > 0 {
		return o, errors.New("--resume uses the peers of the previous launch: give none")
	}
	return o, nil
}

func (o *launchOptions) add(name, value string, assigned bool, supported func(string) bool) {
	on, err := strconv.ParseBool(value)
	off := err == nil && !on && !slices.Contains(valued, name)
	o.given[name] = !off
	switch name {
	case "password":
		if o.password = value; value == "" {
			o.args = append(o.args, "--password=") // so that the daemon reports it
		}
	case "port":
		o.port = value
	case "ipalloc-range", "iprange":
		o.subnets, o.chosen = value, true
	case "no-restart":
		o.once = !off
	case "http-addr":
		o.args = append(o.args, "--weave-addr="+value)
	default:
		switch other := translated[name]; {
		case other != nil && !off:
			o.args = append(o.args, other...)
		case off && !supported(name), other != nil: // it is off in any case
		case !supported(name):
			o.ignored = append(o.ignored, name)
		case assigned:
			o.args = append(o.args, dashes(name)+"="+value)
		default:
			o.args = append(o.args, dashes(name))
		}
	}
}

// dashes returns an option with its dashes.
func dashes(name string) string {
	if len(name) == 1 {
		return "-" + name
	}
	return "--" + name
}
