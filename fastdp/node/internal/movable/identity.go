package movable

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// An Identity is a workload.Identity as hosts exchange it.
type Identity struct {
	workload.Identity

	// These fields replace the embedded lists, which are nil. They are text, so that a host still
	// reserves the addresses if it does not know a later release's syntax.
	AllowFrom string `json:"allowFrom,omitempty"`
	AllowTo   string `json:"allowTo,omitempty"`

	// Device is nil for a namespace, and in a record that release 0.7 has written.
	Device *deviceOptions `json:"device,omitempty"`
}

// deviceOptions are the options of a guest's device on its current host.
type deviceOptions struct {
	DHCP    bool `json:"dhcp,omitempty"`
	Queues  int  `json:"queues,omitempty"`
	Guarded bool `json:"guarded,omitempty"`
}

// IdentityOf returns the identity in a workload's record.
func IdentityOf(att workload.Record) Identity {
	i := Identity{
		Identity:  att.Portable(),
		AllowFrom: listText(att.AllowFrom),
		AllowTo:   listText(att.AllowTo),
	}
	i.Identity.AllowFrom = nil
	i.Identity.AllowTo = nil

	if att.TAP && !att.Undecided {
		i.Device = &deviceOptions{DHCP: att.DHCP, Queues: att.Queues, Guarded: att.Guarded}
	}
	return i
}

// Equal reports whether two identities are the same. An empty slice or map equals nil.
func (i Identity) Equal(other Identity) bool {
	return i.Encode() == other.Encode()
}

// parse returns the identity with its lists. id is for the error.
func (i Identity) parse(id string) (workload.Identity, error) {
	from, errFrom := parseList(i.AllowFrom)
	to, errTo := parseList(i.AllowTo)
	if err := errors.Join(errFrom, errTo); err != nil {
		return workload.Identity{}, fmt.Errorf("read the access rules of %s: %w; upgrade this host", id, err)
	}

	parsed := i.Identity
	parsed.AllowFrom = from
	parsed.AllowTo = to
	return parsed, nil
}

// Workload returns the workload that a live record describes, as if it were parked.
func (r Record) Workload() (workload.Record, error) {
	identity, err := r.parse(r.ID)

	att := workload.Record{ID: r.ID, Phase: workload.Unplugged, Identity: identity}
	att.Keep = true
	att.Born = r.Born
	att.Undecided = r.TAP && r.Device == nil
	if r.Device != nil {
		att.DHCP = r.Device.DHCP
		att.Queues = r.Device.Queues
		att.Guarded = r.Device.Guarded
	}
	return att, err
}

// hostStandIn is the spelling of allow.Host in an Identity. allow.Parse reads it as allow.Host again.
//
// The spelling must not change. Hosts compare identities as text, both with each other and with the stored
// workload.Record.Base, so another spelling would look like an edit, and could overwrite a newer list.
var hostStandIn = netip.MustParsePrefix("ff00::686f:7374/128")

// listText returns the text of a list in an Identity, or "" if the list is nil.
func listText(l *allow.List) string {
	if l == nil {
		return ""
	}

	spelled := allow.List{Rules: slices.Clone(l.Rules), Refuse: l.Refuse}
	for i, r := range spelled.Rules {
		if r.IsHost() {
			spelled.Rules[i].Name = ""
			spelled.Rules[i].Prefix = hostStandIn
		}
	}
	return spelled.String()
}

func parseList(text string) (*allow.List, error) {
	if text == "" {
		return nil, nil
	}
	return allow.Parse(text)
}
