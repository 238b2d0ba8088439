package movable

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
)

// An Identity is the part of an attachment that moves with its workload.
type Identity struct {
	TAP           bool              `json:"tap,omitempty"`
	MAC           string            `json:"mac,omitempty"`
	Addresses     []netip.Prefix    `json:"addresses,omitempty"`
	Network       string            `json:"network,omitempty"`
	NetworkID     string            `json:"networkID,omitempty"`
	SharedGateway netip.Prefix      `json:"gateway,omitzero"`
	DefaultRoute  bool              `json:"defaultRoute,omitempty"`
	FallbackRoute bool              `json:"fallbackRoute,omitempty"`
	Routes        string            `json:"routes,omitempty"`
	Hairpin       bool              `json:"hairpin,omitempty"`
	Router        bool              `json:"router,omitempty"`
	Names         []string          `json:"names,omitempty"`
	Service       string            `json:"service,omitempty"`
	Health        string            `json:"health,omitempty"`
	Labels        map[string]string `json:"labels,omitempty"`

	// The lists are text, so that a host still reserves the addresses if it does not know a later release's syntax.
	AllowFrom string `json:"allowFrom,omitempty"`
	AllowTo   string `json:"allowTo,omitempty"`
}

// IdentityOf returns the identity in an attachment.
func IdentityOf(att store.Attachment) Identity {
	health := att.Health
	if health == nodeext.Exited { // it describes only this host's interface
		health = ""
	}
	return Identity{
		TAP: att.TAP, MAC: att.MAC, Addresses: att.Addresses, Network: att.Network, NetworkID: att.NetworkID,
		SharedGateway: att.SharedGateway, DefaultRoute: att.HasDefaultRoute(), FallbackRoute: att.FallbackRoute,
		Routes: att.Routes, Hairpin: att.Hairpin, Router: att.Router,
		Names: att.Names, Service: att.Service, Health: health, Labels: att.Labels,
		AllowFrom: listText(att.AllowFrom), AllowTo: listText(att.AllowTo),
	}
}

// Equal reports whether two identities are the same. An empty slice or map equals nil.
func (i Identity) Equal(other Identity) bool {
	return i.Encode() == other.Encode()
}

// ApplyTo returns an attachment with its identity replaced.
func (i Identity) ApplyTo(att store.Attachment) (store.Attachment, error) {
	from, errFrom := parseList(i.AllowFrom)
	to, errTo := parseList(i.AllowTo)
	if err := errors.Join(errFrom, errTo); err != nil {
		return att, fmt.Errorf("read the access rules of %s: %w; upgrade this host", att.ID, err)
	}
	att.AllowFrom, att.AllowTo = from, to
	att.TAP = i.TAP
	att.MAC = i.MAC
	att.Addresses = i.Addresses
	att.Network, att.NetworkID = i.Network, i.NetworkID
	att.SharedGateway = i.SharedGateway
	att.DefaultRoute, att.FallbackRoute = i.DefaultRoute, i.FallbackRoute
	att.Routes = i.Routes
	att.Hairpin = i.Hairpin
	att.Router = i.Router
	att.Names = i.Names
	att.Service = i.Service
	att.Health = i.Health
	att.Labels = i.Labels
	return att, nil
}

func listText(l *allow.List) string {
	if l == nil {
		return ""
	}
	return l.String()
}

func parseList(text string) (*allow.List, error) {
	if text == "" {
		return nil, nil
	}
	return allow.Parse(text)
}
