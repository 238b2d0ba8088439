package podman

import (
	"cmp"
	"maps"

	"github.com/overweave/overweave/examples/weaver/internal/accesskey"
	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/exemption"
	"github.com/overweave/overweave/fastdp/allow"
)

// The options for access rules, of a container or of its network.
const allowFrom, allowTo = "allow_from", "allow_to"

// list returns a list of access rules of the container, or else of its network. It returns "" if neither has the list.
func (c container) list(option string) string {
	return cmp.Or(c.Endpoint.Options[option], c.Network.Options[option])
}

// exemptionKeys are the options that exempt a container, or all containers of a network, from the address guard.
var exemptionKeys = exemption.Keys{Kind: "option", Router: "router", AllowAddress: "allow_address"}

// exemptions returns the exemptions of the container. Each option replaces the option of its network.
func (c container) exemptions() (exemption.Settings, error) {
	options := map[string]string{}
	maps.Copy(options, c.Network.Options)
	maps.Copy(options, c.Endpoint.Options)
	return exemptionKeys.Parse(options)
}

// checkMisplacedLists refuses lists in the other settings of a network. checkOptions refuses all unknown options.
func checkMisplacedLists(n network) error {
	const remedy = "use the option " + allowFrom + " or " + allowTo
	return cmp.Or(accesskey.Check("label", maps.Keys(n.Labels), remedy), accesskey.Check("IPAM option", maps.Keys(n.IPAM), remedy))
}

// restricts reports whether text is a valid list other than "any".
func restricts(text string) bool {
	list, _ := allow.Parse(text) // the daemon refuses an invalid list
	return list != nil
}

// confineTo keeps a container from using the networks that Podman sets up after ours. Podman does not tell a plugin
// about the container's other networks, so the daemon can refuse only the interfaces that already exist.
func confineTo(netns, iface string) error {
	if err := confine.Permit(netns, iface); err != nil {
		return err
	}
	return confine.Namespace(netns)
}
