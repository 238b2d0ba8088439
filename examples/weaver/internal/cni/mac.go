package cni

import (
	"encoding/json"
	"net"
	"slices"

	"github.com/overweave/overweave/internal/format/input"
)

// macArg is the key in CNI_ARGS for the MAC address of the container's interface.
const macArg = "MAC"

// requestedMAC returns the MAC address that the runtime asks for, or "". args is CNI_ARGS.
//
// The runtime's capability argument takes precedence, because it describes this container, whereas
// args.cni may be part of the network's configuration. CNI_ARGS is the oldest and weakest source.
func (c *config) requestedMAC(args string) (string, error) {
	if c.ignoresMAC() {
		return "", nil
	}

	// The key args belongs to all plugins of a chain, so its other contents may have any form.
	var conventional struct {
		CNI struct{ MAC json.RawMessage }
	}
	_ = json.Unmarshal(c.Args, &conventional)

	var fromConfig string
	if raw := conventional.CNI.MAC; raw != nil {
		if err := json.Unmarshal(raw, &fromConfig); err != nil {
			return "", invalid("args.cni.mac: %v", err)
		}
	}

	sources := []struct{ name, text string }{
		{"runtimeConfig.mac", c.Runtime.MAC},
		{"args.cni.mac", fromConfig},
		{macArg + " in CNI_ARGS", parseArgs(args)[macArg]},
	}
	for _, source := range sources {
		text := input.Trim(source.text)
		if text == "" {
			continue
		}

		mac, err := net.ParseMAC(text)
		if err != nil || !isUnicast(mac) {
			return "", invalid("%s: invalid MAC address %.100q; want a unicast address such as 02:00:00:00:00:01", source.name, text)
		}
		return mac.String(), nil
	}
	return "", nil
}

// ignoresMAC reports whether the daemon chooses the address, whatever the runtime asks for. An isolated network
// derives it from the IP address. Multus passes a requested address even to a plugin that lacks the capability,
// so only an explicit false turns requests off.
func (c *config) ignoresMAC() bool {
	var capabilities struct{ MAC *bool }
	_ = json.Unmarshal(c.Capabilities, &capabilities) // the runtime checks this key

	return c.NamedNetwork != "" || (capabilities.MAC != nil && !*capabilities.MAC)
}

// isUnicast reports whether an Ethernet interface can have an address.
func isUnicast(mac net.HardwareAddr) bool {
	const size, groupBit = 6, 1
	return len(mac) == size && mac[0]&groupBit == 0 && slices.Max(mac) != 0
}
