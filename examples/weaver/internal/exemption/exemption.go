// Package exemption reads the two settings that exempt a workload from the address guard. Each runtime spells them
// in its own way. Callers must pass only what an operator has written, and nothing that comes from an image or a pod.
package exemption

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"github.com/overweave/overweave/examples/weaver/internal/accesskey"
	"github.com/overweave/overweave/internal/format/input"
)

// Settings are the exemptions of a workload, as in api.AttachRequest.
type Settings struct {
	Router         bool
	AllowAddresses []netip.Prefix
}

// IsZero reports whether the settings exempt nothing.
func (s Settings) IsZero() bool { return !s.Router && len(s.AllowAddresses) == 0 }

// The keys for Docker, in the options of an endpoint and in the labels of the proxy's containers.
const RouterKey, AllowAddressKey = "overweave.router", "overweave.allow-address"

// Keys says how a runtime spells the settings.
type Keys struct {
	Kind                 string // what the keys are, such as "label"
	Router, AllowAddress string
	// Shared means that other programs have keys in the same place. A key without our prefix, such as "router",
	// is then ignored instead of being taken for a misspelling.
	Shared bool
}

// DockerOptions and DockerLabels are the keys of an endpoint and of a container.
var (
	DockerOptions = Keys{Kind: "option", Router: RouterKey, AllowAddress: AllowAddressKey}
	DockerLabels  = Keys{Kind: "label", Router: RouterKey, AllowAddress: AllowAddressKey, Shared: true}
)

// Parse returns the settings among values. It refuses a misspelled key, and ignores unrelated keys.
func (k Keys) Parse(values map[string]string) (s Settings, err error) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		switch value := values[key]; {
		case key == k.Router:
			s.Router, err = parseBool(value)
		case key == k.AllowAddress:
			s.AllowAddresses, err = input.AllowedAddresses(value)
		case k.Resembles(key):
			return Settings{}, fmt.Errorf("unknown %s %.100q; write %s or %s", k.Kind, key, k.Router, k.AllowAddress)
		}

		if err != nil {
			return Settings{}, fmt.Errorf("%s %s: %w", k.Kind, key, err)
		}
	}
	return s, nil
}

// Resembles reports whether a key is meant as one of the settings, even if it is misspelled.
func (k Keys) Resembles(key string) bool {
	resembles, prefixed := accesskey.ResemblesExemption(key)
	return resembles && (prefixed || !k.Shared)
}

func parseBool(value string) (bool, error) {
	on, err := strconv.ParseBool(input.Trim(value))
	if err != nil {
		return false, fmt.Errorf("invalid value %.100q (valid: true, false)", value)
	}
	return on, nil
}
