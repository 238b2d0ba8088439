package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
)

func newList() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ps [CONTAINER...]",
		Short: "List the containers on the network",
		Long: `List this host's interfaces on the overlay network, each with its container, MAC address and IP
addresses. On a terminal, ps prints a table that also has DNS names, networks and phases. Without a
daemon, it shows only what the kernel knows.

` + containerHelp,
		Example: "  weaver ps",
	}
	asJSON := addJSONFlag(cmd)
	return withHost(cmd, func(ctx context.Context, h weave.Host, args []string) error {
		if *asJSON {
			list, err := h.Interfaces(ctx, args)
			if err != nil {
				return err
			}
			return printJSON(cmd, list)
		}
		if isTerminal(os.Stdout) {
			return printWorkloads(ctx, cmd, h, args)
		}

		text, err := h.List(ctx, args)
		fmt.Fprint(cmd.OutOrStdout(), text)
		return err
	})
}

// printWorkloads prints the table of "ps" for a person.
func printWorkloads(ctx context.Context, cmd *cobra.Command, h weave.Host, refs []string) error {
	interfaces, err := h.Interfaces(ctx, refs)
	if err != nil {
		return err
	}

	report, errReport := h.Client.ReportOf(ctx, workloadQuery(interfaces, refs))
	if errors.Is(errReport, context.Canceled) {
		return errReport
	}
	links, err := workloadDevices(report, refs)
	if err != nil {
		return err
	}

	view := newWorkloadView(report, links)
	rows := view.rows(interfaces, refs)
	nameContainers(ctx, rows)

	text := workloadTable(rows, painter(colourAllowed()))
	if errReport != nil {
		text += "\nNames, networks and phases need the daemon: " + escape.Line(errReport.Error()) + "\n"
	}
	_, err = io.WriteString(escape.Raw(cmd.OutOrStdout()), text)
	return err
}

// workloadQuery selects what the table needs to describe some interfaces, and the attachments that refs name.
func workloadQuery(interfaces []weave.Interface, refs []string) api.Query {
	if len(refs) == 0 {
		return api.Query{Attachments: true, LocalNames: true}
	}

	q := match.Query(refs...)
	for _, iface := range interfaces {
		q.Containers = append(q.Containers, iface.Attachment)
		for _, addr := range iface.Addresses {
			q.Containers = append(q.Containers, addr.Addr().String())
		}
	}
	return q
}

// workloadDevices returns all devices of the host, or only the ports of the report's attachments if there are refs.
func workloadDevices(report api.Report, refs []string) (links []device.Link, err error) {
	if len(refs) == 0 {
		return device.Links()
	}

	for _, att := range report.Attachments {
		if link, err := device.Lookup(att.Port); err == nil { // an unplugged workload has no port
			links = append(links, link)
		}
	}
	return links, nil
}

// A workloadRow is one line of the table. Its texts are not escaped.
type workloadRow struct {
	container string
	names     []string
	network   string
	phase     string
	health    api.Health
	mac       string
	addresses []netip.Prefix
	allowFrom string
	allowTo   string
}

// The phases in the table. They are derived from the report.
const (
	phasePending   = "pending"   // it is waiting for its first address
	phaseRunning   = "running"   // it has its interface
	phaseIncoming  = "incoming"  // the device is waiting for a guest that is still on another host
	phaseClosed    = "closed"    // the guest has left, but a hypervisor still holds the device
	phaseParked    = "parked"    // it has no interface, and is kept
	phaseUnplugged = "unplugged" // it has no interface, and its addresses are reserved for the grace period
)

const hostLabel = "(this host)"

// A workloadView joins what the daemon knows about workloads with what the kernel has.
type workloadView struct {
	report  api.Report // empty without a daemon
	devices map[string]device.Link
	names   map[netip.Addr][]string // the DNS records of this host
}

func newWorkloadView(report api.Report, links []device.Link) workloadView {
	v := workloadView{
		report:  report,
		devices: make(map[string]device.Link),
		names:   make(map[netip.Addr][]string),
	}
	for _, link := range links {
		v.devices[link.Name] = link
	}

	if report.DNS == nil {
		return v
	}
	for _, e := range report.DNS.Entries {
		if e.Live() && e.Origin == report.Router.Name {
			v.names[e.Addr] = append(v.names[e.Addr], e.Hostname)
		}
	}
	return v
}

// rows returns a row for each interface, followed by the attachments that have no such interface.
// If refs is not empty, it omits the attachments that refs does not name.
func (v workloadView) rows(interfaces []weave.Interface, refs []string) (rows []workloadRow) {
	byID := make(map[string]api.Attachment)
	for _, att := range v.report.Attachments {
		byID[att.ID] = att
	}

	for _, iface := range interfaces {
		row := v.interfaceRow(iface)
		if att, known := byID[iface.Attachment]; known {
			row = v.attachmentRow(att, iface)
		}
		rows = append(rows, row)
	}
	for _, iface := range interfaces {
		delete(byID, iface.Attachment)
	}

	wanted := v.report.Attachments
	if len(refs) > 0 {
		wanted = nil
		for _, ref := range refs {
			wanted = append(wanted, match.Attachments(v.report, ref)...)
		}
	}
	for _, att := range wanted {
		if _, unlisted := byID[att.ID]; unlisted {
			rows = append(rows, v.attachmentRow(att, weave.Interface{MAC: att.MAC, Addresses: att.Addresses}))
			delete(byID, att.ID)
		}
	}
	return rows
}

// interfaceRow describes an interface that is not one of the daemon's attachments.
func (v workloadView) interfaceRow(iface weave.Interface) workloadRow {
	row := workloadRow{
		container: iface.Container,
		names:     v.namesOf(iface.Addresses, nil),
		mac:       iface.MAC,
		addresses: iface.Addresses,
	}

	isHost := iface.Container == overlayip.HostID
	if isHost {
		row.container = hostLabel
	}

	hasDaemon := v.report.Router.Name != 0
	switch {
	case !hasDaemon:
	case isHost:
		row.network = "default"
		row.phase = phaseRunning
	case v.devices[iface.Container].Guest() != nil: // an unknown guest is listed by the name of its device
		row.phase = phaseClosed
	default:
		row.phase = phaseRunning
	}
	return row
}

// attachmentRow describes an attachment, with the addresses that its interface really has.
func (v workloadView) attachmentRow(att api.Attachment, iface weave.Interface) workloadRow {
	row := workloadRow{
		container: match.ContainerID(att),
		names:     v.namesOf(att.Addresses, att.Names),
		network:   cmp.Or(att.Network, "default"),
		phase:     v.phase(att),
		health:    att.Health,
		mac:       iface.MAC,
		addresses: iface.Addresses,
		allowFrom: att.AllowFrom,
		allowTo:   att.AllowTo,
	}

	switch {
	case att.Pod != nil:
		row.container = att.Pod.String()
	case strings.HasPrefix(att.ID, overlayip.HostNetworkPrefix):
		row.container = hostLabel
	case overlayip.ParseOwner(att.ID).Kind == overlayip.DockerEndpoint: // its ID is only an address
		row.container = cmp.Or(att.Container, iface.Container, att.ID)
	}
	return row
}

func (v workloadView) phase(att api.Attachment) string {
	_, hasDevice := v.devices[att.Port]
	switch {
	case att.Parked:
		return phaseParked
	case att.Incoming:
		return phaseIncoming
	case len(att.Addresses) == 0:
		return phasePending
	case !hasDevice:
		return phaseUnplugged
	}
	return phaseRunning
}

// namesOf returns the given names and the names of some addresses, without the domain.
func (v workloadView) namesOf(addresses []netip.Prefix, given []string) []string {
	names := slices.Clone(given)
	for _, addr := range addresses {
		names = append(names, v.names[addr.Addr()]...)
	}

	for i, name := range names {
		names[i] = strings.TrimSuffix(name, ".")
		if dns := v.report.DNS; dns != nil {
			names[i] = strings.TrimSuffix(names[i], "."+strings.Trim(dns.Domain, "."))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// containerID matches the ID that a runtime gives to a container.
var containerID = regexp.MustCompile(`^[0-9a-f]{64}$`)

// nameContainers replaces the ID of each container with its name in Docker, or else abbreviates it.
func nameContainers(ctx context.Context, rows []workloadRow) {
	// The names are a convenience, so a Docker that hangs must not hold up the list.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	const shortID = 12
	for i, row := range rows {
		if containerID.MatchString(row.container) {
			c, _ := docker.Engine{}.Find(ctx, row.container) // the container may belong to another runtime
			rows[i].container = cmp.Or(c.Name, row.container[:shortID])
		}
	}
}

// workloadTable formats the rows, sorted by container. It has a column for access rules only if a row has any.
func workloadTable(rows []workloadRow, p painter) string {
	slices.SortStableFunc(rows, func(a, b workloadRow) int { return cmp.Compare(a.container, b.container) })

	header := []string{"CONTAINER", "NAMES", "NETWORK", "PHASE", "ADDRESSES", "MAC"}
	if slices.ContainsFunc(rows, func(row workloadRow) bool { return row.rules() != "" }) {
		header = append(header, "RULES")
	}

	var cells [][]cell
	for _, row := range rows {
		var addresses []string
		for _, addr := range row.addresses {
			addresses = append(addresses, addr.String())
		}

		cells = append(cells, []cell{
			{text: escape.Line(row.container)},
			{text: escape.Line(strings.Join(row.names, ","))},
			{text: escape.Line(row.network)},
			row.phaseCell(),
			{text: strings.Join(addresses, ",")},
			{text: escape.Line(row.mac)},
			{text: escape.Line(row.rules())},
		})
	}
	return table(header, cells, p)
}

func (row workloadRow) phaseCell() cell {
	switch {
	case row.phase == "":
		return cell{}
	case row.phase != phaseRunning:
		return cell{row.phase, yellow}
	case row.health != "":
		return cell{row.phase + " (" + escape.Line(string(row.health)) + ")", yellow}
	}
	return cell{row.phase, green}
}

func (row workloadRow) rules() string {
	var lists []string
	if row.allowFrom != "" {
		lists = append(lists, "allow-from="+row.allowFrom)
	}
	if row.allowTo != "" {
		lists = append(lists, "allow-to="+row.allowTo)
	}
	return strings.Join(lists, " ")
}
