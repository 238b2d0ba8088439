package cni

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/exemption"
)

// The names of the exemptions from the address guard, in the configuration and in CNI_ARGS.
var (
	exemptionKeys = exemption.Keys{Kind: "key", Router: "router", AllowAddress: "allowAddress"}
	exemptionArgs = exemption.Keys{Kind: "argument", Router: "WEAVE_ROUTER", AllowAddress: "WEAVE_ALLOW_ADDRESS", Shared: true}
)

// exemptions returns the exemptions for a request. data is the configuration, and args is CNI_ARGS, whose values
// replace the network's values. The keys args and runtimeConfig never count, because a pod's annotations end up there.
func exemptions(data []byte, args string) (exemption.Settings, error) {
	settings, err := networkExemptions(data)
	if err != nil {
		return settings, invalid("%v", err)
	}

	values := parseArgs(args)
	own, err := exemptionArgs.Parse(values)
	if err != nil {
		return own, invalid("%v", err)
	}

	// Kubernetes offers no way to set an argument, so a pod's author has got it there via a plugin such as Multus.
	// That author could also append an empty name, so only the presence of the key matters.
	if _, isPod := values["K8S_POD_NAME"]; isPod && !own.IsZero() {
		return exemption.Settings{}, invalid("%s and %s are refused for a pod; set the key %s or %s in the configuration of its network",
			exemptionArgs.Router, exemptionArgs.AllowAddress, exemptionKeys.Router, exemptionKeys.AllowAddress)
	}

	if _, given := values[exemptionArgs.Router]; given {
		settings.Router = own.Router
	}
	if _, given := values[exemptionArgs.AllowAddress]; given {
		settings.AllowAddresses = own.AllowAddresses
	}
	return settings, nil
}

// networkExemptions returns the exemptions that a configuration gives to all of its containers.
func networkExemptions(data []byte) (exemption.Settings, error) {
	var top map[string]json.RawMessage
	if err := json.Unmarshal(data, &top); err != nil {
		return exemption.Settings{}, err
	}

	values := map[string]string{}
	for key, raw := range top {
		var (
			on   bool
			text string
			list []string
		)
		switch {
		case !exemptionKeys.Resembles(key):
		case json.Unmarshal(raw, &list) == nil: // includes null
			if list != nil {
				values[key] = strings.Join(list, ",")
			}
		case json.Unmarshal(raw, &on) == nil:
			values[key] = strconv.FormatBool(on)
		case json.Unmarshal(raw, &text) == nil:
			values[key] = text
		default:
			return exemption.Settings{}, fmt.Errorf("key %.100s: invalid value %.100s", key, raw)
		}
	}
	return exemptionKeys.Parse(values)
}
