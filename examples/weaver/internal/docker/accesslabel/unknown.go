package accesslabel

import (
	"maps"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/accesskey"
	"github.com/overweave/overweave/examples/weaver/internal/exemption"
)

// The labels for a container's routes, as with `weaver attach --routes`, and for the service of which it is a backend.
const Routes, Service = "overweave.routes", "overweave.service"

// ExemptImage is the label with which the proxy marks a container whose client has asked for an exemption.
const ExemptImage = "overweave.exempt-image"

// prefix begins all of our labels.
const prefix = "overweave."

// known are all labels that the daemon reads or sets.
var known = []string{
	From, To, Routes, Service,
	exemption.RouterKey, exemption.AllowAddressKey, ExemptImage,
	"overweave.dns-relay", // marks a container of package podmandns
}

// Unknown returns the labels that have our prefix but no meaning, in sorted order.
func Unknown(labels map[string]string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(labels)), func(key string) bool { return unknownName(key) == "" })
}

// unknownName returns what follows the prefix of an unknown label, or "".
func unknownName(key string) string {
	name, ours := strings.CutPrefix(strings.ToLower(strings.TrimSpace(key)), prefix)
	if !ours || slices.Contains(known, key) {
		return ""
	}
	return name
}

// isNearMiss reports whether an unknown label was probably meant to restrict the container. That includes [Routes],
// without which a container's traffic bypasses its exit gateway.
func isNearMiss(key string) bool {
	return accesskey.SuggestsRestriction(unknownName(key)) && !exemption.DockerLabels.Resembles(key)
}
