package flowrecords

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/format/input"
)

// ipfixPort is the port that IANA has assigned to IPFIX.
const ipfixPort = "4739"

// Config configures the feature.
type Config struct {
	// Records turns flow records on.
	Records bool
	// Collector is the UDP address, host:port, of an IPFIX collector. It implies Records.
	Collector string
	// Services lists the names of Kubernetes Services; see addon.Addon.ServiceNames. It may be nil.
	Services func(context.Context) (map[netip.AddrPort]string, error)
}

// Enabled reports whether connections are recorded.
func (c Config) Enabled() bool { return c.Records || c.Collector != "" }

// CheckMode returns an error if connections are to be recorded in a mode that does not allow it.
func (c Config) CheckMode(mode hostnet.Mode) error {
	if c.Enabled() && mode == hostnet.ModeFastdp {
		return fmt.Errorf("--flow-records: in mode %s, frames between containers bypass connection tracking; use --mode %s", mode, hostnet.ModeBridgedFastdp)
	}
	return nil
}

// AddFlags defines the feature's flags of the launch command, which set c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	s.BoolVar(&c.Records, "flow-records", false, "record the containers' connections for 'weaver flows' and the policy statistics")
	userinput.Var(s, &c.Collector, "ipfix-collector", "", "export flow records with IPFIX over UDP to this host[:port] (default port "+ipfixPort+"); implies --flow-records", parseCollector)
}

func parseCollector(text string) (string, error) {
	text = input.Trim(text)
	if scheme, rest, found := strings.Cut(text, "://"); found {
		if text = rest; !strings.EqualFold(scheme, "udp") {
			return "", errors.New("only UDP is supported; want host[:port]")
		}
	}
	if addr, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		text = net.JoinHostPort(addr.String(), ipfixPort)
	} else if !strings.Contains(text, ":") {
		text += ":" + ipfixPort
	}
	address, err := userinput.HostPort(text)
	if err != nil {
		return "", err
	}
	host, port, _ := net.SplitHostPort(address)
	if n, err := strconv.ParseUint(port, 10, 16); host == "" || err != nil || n == 0 {
		return "", errors.New("want host[:port] with a port from 1 to 65535")
	}
	return address, nil
}
