// Package accesslabel reads the labels that give a Docker container access rules.
package accesslabel

import (
	"fmt"
	"maps"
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
