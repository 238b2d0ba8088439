package adopt

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/ipam/network"
)

// Config configures Complete.
type Config struct {
	Machine  *machine.Machine
	Host     machine.Host
	Networks *network.Registry // nil if there are no IPv4 addresses

	// LostRules lists the IDs whose ports were found with access rules that their records lack.
	LostRules []string
	// Agreed returns the encoded identity in the stored copy of the cluster's record with an ID.
	Agreed func(id string) string
}

// Complete returns the records of a survey as this run should have them. It sets each phase according to
// the device, and fills in the fields that an earlier release has omitted or dropped.
//
// Some records may still lack their named network, because the state file has lost the list of networks
// too. unjoined has the subnets in which the kernel isolates them, by ID.
func Complete(c Config, known []workload.Record) (records []workload.Record, unjoined map[string]netip.Prefix, err error) {
	links, err := c.Machine.ReadLinks()
	if err != nil {
		return nil, nil, err
	}

	unjoined = map[string]netip.Prefix{}
	for _, att := range known {
		present := links.Port(att.Port)
		c.completeLifetime(&att)
		c.completeDevice(&att, links.ByName[att.Port].MTU)

		if subnet := c.completeNetwork(&att); subnet.IsValid() && present {
			unjoined[att.ID] = subnet
		}

		att, _ = workload.Next(att, workload.Observe{Present: present}) // an observation is never refused
		records = append(records, att)
	}
	return records, unjoined, nil
}

func (c Config) completeLifetime(att *workload.Record) {
	// Release 0.7 stores no Base, but the cluster's record on the same disk has the same age.
	if att.Movable() && att.Base == "" {
		att.Base = c.Agreed(att.ID)
	}

	// The cluster still has the lists of a movable workload.
	if att.Keep && !att.Movable() && slices.Contains(c.LostRules, att.ID) {
		att.RulesLost = true
	}
}

func (c Config) completeDevice(att *workload.Record, portMTU int) {
	// Release 0.7 parks a guest from another host without any options for its device.
	if att.TAP && att.Movable() && att.MTU == 0 && !att.DHCP {
		att.Undecided = true
	}

	// Early releases set the same MTU on both ends.
	att.MTU = cmp.Or(att.MTU, portMTU)

	// A survey finds only the namespaces that have a name or a process.
	if att.Namespace.IsZero() {
		att.Device = c.Machine.Locate(*att, false)
	}
}

// completeNetwork restores the network of a record from the kernel's rules. It returns the subnet of a
// network that is not known yet.
func (c Config) completeNetwork(att *workload.Record) (unknown netip.Prefix) {
	if c.Networks == nil || att.Network != "" || !att.Phase.Exists() {
		return netip.Prefix{}
	}

	subnet := c.Host.Network(att.Port)
	joined, known := c.Networks.Containing(subnet.Addr())
	if !known {
		return subnet
	}

	att.Network = joined.Name
	att.NetworkID = joined.ID
	return netip.Prefix{}
}
