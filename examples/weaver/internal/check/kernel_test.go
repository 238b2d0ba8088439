package check

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/pagetest"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/ipam/network"
)

func TestConntrackWarning(t *testing.T) {
	require.Empty(t, conntrackWarning(0, 0), "conntrack is not loaded")
	require.Empty(t, conntrackWarning(799, 1000))
	list := conntrackWarning(800, 1000)
	require.Len(t, list, 1)
	require.Equal(t, Warning, list[0].State)
	require.Equal(t, "sysctl -w net.netfilter.nf_conntrack_max=2000", list[0].Fix)
}

// lacking returns the findings of a kernel that lacks one requirement.
func lacking(f *prereq.Finding) findings {
	found := findings{}
	for _, feature := range prereq.Features() {
		if slices.Contains(feature.Describe().Needs, f.Requirement) {
			found[feature] = append(found[feature], f)
		}
	}
	return found
}

func TestOnlyFeaturesInUseFail(t *testing.T) {
	attached := func(a api.Attachment) usage {
		a.Addresses = []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")}
		return activeFeatures(api.Report{Attachments: []api.Attachment{a}})
	}
	withService := func(subnet string) usage {
		return activeFeatures(api.Report{
			Attachments: []api.Attachment{{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")}}},
			Services:    []network.Service{{Subnet: netip.MustParsePrefix(subnet)}},
		})
	}
	idle := activeFeatures(api.Report{})
	withNetwork := activeFeatures(api.Report{Networks: &network.Status{Networks: make([]network.Network, 1)}})

	for _, c := range []struct {
		name    string
		missing prereq.Requirement
		used    usage
		want    State
	}{
		{"every host", prereq.Veth, idle, Failed},
		{"slower without TAP", prereq.TUN, idle, Warning},
		{"guest", prereq.TUN, attached(api.Attachment{TAP: true}), Failed},
		{"open workload", prereq.BridgeNetfilter, attached(api.Attachment{}), OK},
		{"access rules", prereq.BridgeNetfilter, attached(api.Attachment{AllowTo: "none"}), Failed},
		{"parked workload", prereq.BridgeNetfilter, attached(api.Attachment{AllowTo: "none", Parked: true}), OK},
		{"refusals", prereq.NFLog, attached(api.Attachment{AllowTo: "none,@refuse"}), Warning},
		{"add-on", prereq.BridgeNetfilter, activeFeatures(api.Report{Cluster: &api.ClusterStatus{}}), Failed},
		{"no networks", prereq.NFTBridge, idle, OK},
		{"network on other hosts", prereq.NFTBridge, withNetwork, OK},
		{"member of a network", prereq.NFTBridge, attached(api.Attachment{Network: "shop"}), Failed},
		{"client of a service", prereq.NFTNumgen, withService("10.32.0.0/12"), Failed},
		{"service in another subnet", prereq.NFTNumgen, withService("10.48.0.0/24"), OK},
		{"default flags", prereq.OpenVSwitch, configuredFeatures(&Config{}), OK},
		{"--mode", prereq.OpenVSwitch, configuredFeatures(&Config{Mode: "fastdp"}), Failed},
		{"--spoof-guard", prereq.NFTBridge, configuredFeatures(&Config{SpoofGuard: true}), Failed},
	} {
		list := unavailableFeatures(lacking(&prereq.Finding{Requirement: c.missing}), c.used)
		require.Len(t, list, 1, c.name)
		require.Equal(t, c.want, list[0].State, c.name)
		require.Equal(t, c.want == OK, list[0].Note, c.name)
	}
}

func TestKernelOutput(t *testing.T) {
	finding := &prereq.Finding{Requirement: prereq.BridgeNetfilter, Cause: "no module", Remedy: "get it", Command: "install it"}
	output := func(used usage) string {
		found := lacking(finding)
		var text strings.Builder
		require.NoError(t, Write(&text, append(unavailableFeatures(found, used), untestedFeatures(found)...)))
		return text.String()
	}
	flows := configuredFeatures(&Config{FlowRecords: true})

	require.Equal(t, `note     kernel     no module; unavailable: access rules, Kubernetes Services, network policies, flow records
                    -> install it
`, output(newUsage()))
	require.Equal(t, `failed   kernel     no module; this host needs it for: flow records
                       Also unavailable: access rules, Kubernetes Services, network policies
                    -> install it
`, output(flows))

	finding.Unknown = true
	require.Equal(t, `note     kernel     no module; unknown: access rules, Kubernetes Services, network policies, flow records
                    Remedy: get it
`, output(flows))
}

// TestReference checks the table of kernel requirements in docs/reference/host.md.
func TestReference(t *testing.T) {
	list := func(requirements []prereq.Requirement) string {
		var names []string
		for _, r := range requirements {
			name := r.String()
			if !strings.HasPrefix(name, "Linux") {
				name = "`" + name + "`"
			}
			names = append(names, name)
		}
		return strings.Join(names, ", ")
	}

	table := pagetest.TableHeader("Feature", "Kernel support", "Without it")
	for _, feature := range prereq.Features() {
		d := feature.Describe()
		title := strings.ToUpper(d.Name[:1]) + d.Name[1:]
		if d.Page != "" {
			title = "[" + title + "](" + d.Page + ")"
		}

		needs := list(d.Needs)
		if len(d.NeedsWithoutTCX) > 0 {
			needs += "; before " + prereq.TCX.String() + " also " + list(d.NeedsWithoutTCX)
		}
		table += pagetest.TableRow(title, needs, d.Without)
	}
	pagetest.CheckSection(t, "../../../../docs/reference/host.md", table)
}
