// Package accesslabel reads the labels that give a Docker container access rules, and defines how the network driver
// asks the daemon to apply them.
package accesslabel

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/accesskey"
	"github.com/overweave/overweave/fastdp/allow"
)

// The labels for inbound and outbound connections.
const From, To = "overweave.allow-from", "overweave.allow-to"

// Lists are the access rules of a container. A list is nil if its label is missing or has the value "any".
type Lists struct{ From, To *allow.List }

// Present reports whether a container has labels for access rules, which may be invalid, or a misspelled label that
// [Parse] refuses.
func Present(labels map[string]string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(labels)), func(key string) bool { return accesskey.Resembles(key) || isNearMiss(key) })
}

// Parse returns the lists of a container. A misspelled label is an error, because it would leave the container open.
func Parse(labels map[string]string) (l Lists, err error) {
	if err := accesskey.Check("label", maps.Keys(labels), "write "+From+" or "+To, From, To); err != nil {
		return l, err
	}
	for _, key := range Unknown(labels) {
		if isNearMiss(key) {
			return l, fmt.Errorf("unknown label %.100q would leave the container unrestricted; write %s, %s or %s", key, From, To, Routes)
		}
	}

	if l.From, err = parse(labels, From); err != nil {
		return Lists{}, err
	}
	if l.To, err = parse(labels, To); err != nil {
		return Lists{}, err
	}
	return l, nil
}

func parse(labels map[string]string, key string) (*allow.List, error) {
	text, given := labels[key]
	if !given {
		return nil, nil
	}
	list, err := allow.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("label %s: %w", key, err)
	}
	return list, nil
}

// CheckOptions refuses the options of a Docker network or endpoint that are meant as access rules.
func CheckOptions(options map[string]string) error {
	return accesskey.Check("option", maps.Keys(options), "give the container the label "+From+" or "+To)
}

// Text is like [Parse], but returns the lists for an api.AttachRequest. A list is empty if its label is missing.
func Text(labels map[string]string) (from, to string, err error) {
	_, err = Parse(labels)
	return labels[From], labels[To], err
}

// Join describes a container that is about to get an endpoint's interface.
type Join struct {
	Network, Endpoint string // Docker's IDs
	NetNS             string // the path of the namespace, which Docker may not have created yet
	PublishesPorts    bool
}

// Routing says how a container reaches addresses outside the overlay. The zero value leaves that to Docker.
type Routing struct {
	NoBridge          bool       // Docker must not connect the container to docker_gwbridge
	Gateway, Gateway6 netip.Addr // the next hops of its default routes, or zero
}

// A Restricter applies the labels of a container before it gets an interface. An error keeps it from starting.
type Restricter interface {
	// Postpone is called before an endpoint is created in a network, and fails if Restrict could not learn the labels now.
	// Restrict would be too late for that: after a failed join, Docker 29 removes the network from the container's settings.
	Postpone(ctx context.Context, network string) error
	Restrict(context.Context, Join) (Routing, error)
}
