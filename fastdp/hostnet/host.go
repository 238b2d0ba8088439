package hostnet

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/mesh/vswitch"
)

// ErrInUse is wrapped by the error of [Open] if another Host uses the bridge, or if another program
// owns a datapath of that name.
var ErrInUse = wiring.ErrInUse

// Host is the network wiring of this host for one overlay. It is safe for concurrent use.
type Host host.Host

func (h *Host) engine() *host.Host { return (*host.Host)(h) }

// Open creates the bridge and the switch's port, or adopts them from a previous run. If it fails, it
// removes the devices again unless containers are attached to them.
func Open(c Config) (*Host, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("hostnet: %w on %s", errors.ErrUnsupported, runtime.GOOS)
	}

	config, err := c.forEngine()
	if err != nil {
		return nil, err
	}
	h, err := host.Open(config)
	return (*Host)(h), err
}

// Maintain adds a task that Run calls after its own repairs: whenever a network device or an address
// of the host changes, after [Host.Wake], and every 10 seconds. For work that concerns single
// containers, use [Host.ObserveDevices] instead.
//
// The task returns a description of each repair that it made. Run logs repairs and errors, reports
// them in [Status], and backs off if the task keeps failing or repairing. Tasks run one at a time, so a
// task that blocks delays all repairs. Maintain must be called before Run.
func (h *Host) Maintain(name string, task func(context.Context) (repairs []string, err error)) {
	h.engine().Maintain(name, task)
}

// Wake makes Run verify the whole host and call the tasks soon. It does not block.
func (h *Host) Wake() {
	h.engine().Wake()
}

// WakeTasks is like Wake, but only calls the tasks of [Host.Maintain].
func (h *Host) WakeTasks() {
	h.engine().WakeTasks()
}

// ObserveDevices makes Run call changed with the name of each network device of the host that may have appeared,
// changed or disappeared. Compare the name with [Attachment.Port] to notice that a container has exited, without
// listing all ports. After [Host.Wake], and when the host's own addresses on the overlay change, the name is empty.
//
// Calls may be repeated or concurrent. The function must not block or call the Host.
func (h *Host) ObserveDevices(changed func(name string)) {
	h.engine().ObserveDevices(changed)
}

// ObserveClaim deletes this host's conntrack entries for an address that has a new owner on another host.
// Otherwise the firewall and network policies of this host would treat the new owner's packets as part of
// the old owner's connections. [Host.Attach] does the same for the addresses of local containers.
//
// [Host.Configure] passes ObserveClaim to [vswitch.Forwarder.ObserveClaims]. It does not block; [Host.Run] does the work.
func (h *Host) ObserveClaim(c vswitch.Claim) {
	h.engine().ObserveClaim(c)
}

// Run repairs the wiring until ctx is cancelled, and then returns nil. A repair that fails is
// retried and reported in [Status]. Run may be called once.
func (h *Host) Run(ctx context.Context) error {
	return h.engine().Run(ctx)
}

// Close closes the switch's port and releases the bridge for another Host. It also removes the
// devices and firewall rules, unless a container is attached or the host is exposed. Call Close after
// Run has returned. Further calls do nothing.
func (h *Host) Close() error {
	return h.engine().Close()
}

// GuardDrops returns how many frames the address guard, the RA guard and the spoof guard have dropped. It reads the
// kernel's counters, so it misses the frames that a container has sent between the previous call and its exit.
func (h *Host) GuardDrops() uint64 { return h.engine().Gate().GuardDrops() }

// Status describes a [Host].
type Status struct {
	Bridge   string `json:"bridge"`
	Datapath string `json:"datapath,omitempty"` // name of the kernel datapath; empty in ModeBridge
	Mode     Mode   `json:"mode"`
	MTU      int    `json:"mtu"`     // of the containers' interfaces, in bytes
	Adopted  bool   `json:"adopted"` // a previous run created the bridge

	Port     string `json:"port"`               // how the switch is connected, such as "tap" or "packet socket"
	Fallback string `json:"fallback,omitempty"` // why a faster mode or port is not used

	Unguarded  string `json:"unguarded,omitempty"`  // why the address guard, the RA guard or the guard of the peer ports has no effect
	Unisolated string `json:"unisolated,omitempty"` // why Config.Networks has no effect
	Unfiltered string `json:"unfiltered,omitempty"` // why the firewall cannot fully guard encrypted tunnels
	Unbacked   string `json:"unbacked,omitempty"`   // why a protection would not survive a flush of nftables

	// Problems describe likely mistakes of the program, such as a missing [Attachment.Network].
	Problems []string `json:"problems,omitempty"`

	Repairs  int            `json:"repairs"`          // number of repairs since Open
	Faults   []string       `json:"faults,omitempty"` // errors of the repairs that are currently failing
	Firewall FirewallStatus `json:"firewall"`
}

// FirewallStatus describes the firewall rules of a [Host].
type FirewallStatus struct {
	Exposed []netip.Prefix `json:"exposed,omitempty"` // subnets for which the rules are in place
	Repairs int            `json:"repairs"`           // how often the rules were restored since Open
	// Restricted says that the host forwards only for its own workloads, published ports and routes; see [Restrictions].
	Restricted bool `json:"restricted,omitempty"`
	// Inbound is an exception to Restricted: the host routes from any machine into the default network.
	Inbound bool `json:"inbound,omitempty"`
	// Refused lists some of the clients whose connections the host has refused in the last hour, and would have
	// forwarded with [Restrictions.Lifted]. It lags by up to 10 seconds.
	Refused []netip.Addr `json:"refused,omitempty"`
	// RefusedMembers is like Refused for the connections to the host itself that [Host.ExposeNetwork] would have allowed.
	RefusedMembers []netip.Addr `json:"refusedMembers,omitempty"`
	// GuardedPeerPort is the port of the mesh while containers are kept from it, and otherwise 0; see [Config.AllowWorkloadPeers].
	GuardedPeerPort uint16 `json:"guardedPeerPort,omitempty"`
	// Warnings describe errors, and rules or settings of other programs that may block traffic.
	Warnings []string `json:"warnings,omitempty"`
}

// Status returns the current state of the Host. It makes no system calls.
func (h *Host) Status() Status {
	e := h.engine()
	bridge := e.Bridge()
	rules := e.Firewall().Status()

	st := Status{
		Bridge:     bridge.Name,
		Datapath:   bridge.Datapath,
		Mode:       Mode(bridge.Mode),
		MTU:        bridge.MTU,
		Adopted:    bridge.Adopted,
		Port:       bridge.Kind,
		Fallback:   bridge.Note,
		Unguarded:  strings.ReplaceAll(errorText(errors.Join(e.Gate().Unguarded(), e.UnguardedPeers())), "\n", "; "),
		Unisolated: errorText(e.Unisolated()),
		Unfiltered: rules.Unfiltered,
		Unbacked:   errorText(e.Unbacked()),
		Problems:   e.Problems(),
		Firewall: FirewallStatus{
			Exposed:    slices.Clone(rules.Exposed),
			Repairs:    rules.Repairs,
			Restricted: rules.Restricted,
			Inbound:    rules.Inbound,
			Refused:    slices.Clone(rules.Refused),
			Warnings:   firewall.Texts(rules.Trouble),

			RefusedMembers:  slices.Clone(rules.RefusedMembers),
			GuardedPeerPort: e.GuardedPeerPort(),
		},
	}
	st.Repairs, st.Faults = e.Repairs()
	return st
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
