package check

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// An ipVersion is 4 or 6.
type ipVersion int

func versionOf(addr netip.Addr) ipVersion {
	if addr.Is4() {
		return 4
	}
	return 6
}

// A reception says where the kernel decrypts the packets of our tunnels.
type reception int

const (
	notObserved reception = iota // no packet has arrived, or capturing is not permitted
	inIPStack                    // without the offload, or without GRO
	inGRO
)

// arrivalWait is how long the check waits for a first packet after its other work is done. A link that
// is in use gets several probes in that time.
const arrivalWait = 2 * time.Second

// checkOffloads reports whether the encrypted tunnels use the kernel's ESP offload, and whether GSO is off.
func checkOffloads(ctx context.Context, first api.Report, settled func() observation) (list []Result) {
	captures := map[ipVersion]*arrivals{}
	for _, version := range []ipVersion{4, 6} {
		if tunnels := espTunnels(first, version); len(tunnels) > 0 {
			captures[version] = captureArrivals(version, tunnels[0].Port)
			defer captures[version].close()
		}
	}

	r := settled().Report
	for _, version := range []ipVersion{4, 6} {
		tunnels := espTunnels(r, version)
		if len(tunnels) == 0 {
			continue
		}

		// Most hosts do not have the offload, and should not wait to be told so.
		sent := sendsWithOffload(r, tunnels)
		var wait time.Duration
		if sent {
			wait = arrivalWait
		}
		list = append(list, judgeESPOffload(version, sent, captures[version].reception(ctx, tunnels, wait)))
	}

	return append(list, judgeGSO(r)...)
}

// espTunnels returns the open tunnels of an IP version that have an outbound key.
func espTunnels(r api.Report, version ipVersion) (list []snapshot.Tunnel) {
	if r.Encryption == nil {
		return nil
	}

	for _, t := range r.Encryption.Tunnels {
		if t.Open > 0 && t.SPI != 0 && versionOf(t.Remote) == version {
			list = append(list, t)
		}
	}
	return list
}

// sendsWithOffload reports whether one of the tunnels sends with the offload. One is proof enough, because a
// tunnel whose link is down has had no occasion to.
func sendsWithOffload(r api.Report, tunnels []snapshot.Tunnel) bool {
	// A tunnel has also used the offload if that made its self-test fail, but it no longer does.
	withoutGSO := map[peer.Name]bool{}
	for _, conn := range r.Router.Connections {
		_, withoutGSO[conn.Name] = whyNoGSO(conn)
	}

	return slices.ContainsFunc(tunnels, func(t snapshot.Tunnel) bool { return t.Offloaded && !withoutGSO[t.Peer] })
}

// judgeESPOffload describes the use of the offload. It is optional, so no result is a warning.
func judgeESPOffload(version ipVersion, sent bool, received reception) Result {
	subject := fmt.Sprintf("ESP offload for IPv%d is ", version)

	switch {
	case sent && received == inGRO:
		return Result{Check: "offload", State: OK, Text: subject + "in use"}
	case sent && received == inIPStack:
		result := note("offload", subject+"in use for sending, but not for receiving")
		result.Remedy = "turn GRO on for the uplink, with 'ethtool -K DEVICE gro on'"
		return result
	case sent:
		return note("offload", subject+"in use for sending; no received packet could be observed")
	case received == inGRO:
		result := note("offload", subject+"in use for receiving, but not for sending")
		result.Detail = "Sending begins within a minute after the module is loaded, unless GSO is off."
		return result
	}

	return note("offload", fmt.Sprintf("%snot in use; the optional module esp%d_offload would save CPU time", subject, version))
}

// These texts are from the status of a kernel link.
const (
	gsoKey      = "checksums and segmentation"
	gsoOff      = "off: "
	gsoFoundOff = "turned off by another program or a previous run"
)

// whyNoGSO reports whether GSO is off for the kernel tunnel of a connection, and why.
func whyNoGSO(conn mesh.ConnStatus) (reason string, off bool) {
	for _, l := range conn.Links {
		text, off := strings.CutPrefix(l.Offloads[gsoKey], gsoOff)
		if off && strings.HasPrefix(l.Overlay, fastdp.Name) {
			reason, _, _ = strings.Cut(text, ";") // the state of this link's own test follows
			return reason, true
		}
	}
	return "", false
}

// judgeGSO reports the kernel tunnels whose GSO is off, with one result for each cause.
func judgeGSO(r api.Report) (list []Result) {
	var causes []gsoCause
	hosts := map[gsoCause][]string{}
	for _, conn := range r.Router.Connections {
		reason, off := whyNoGSO(conn)
		if !off {
			continue
		}

		cause := gsoCause{reason: reason, encrypted: usesESP(r, conn)}
		if hosts[cause] == nil {
			causes = append(causes, cause)
		}
		hosts[cause] = append(hosts[cause], hostOf(conn))
	}

	for _, cause := range causes {
		list = append(list, cause.result(phrase.AndMore(hosts[cause][0], len(hosts[cause]))))
	}
	return list
}

// A gsoCause is the reason why a tunnel has no GSO.
type gsoCause struct {
	reason    string
	encrypted bool
}

func (c gsoCause) result(hosts string) Result {
	result := Result{
		Check:  "offload",
		State:  Warning,
		Text:   fmt.Sprintf("the self-test has turned GSO off for the tunnel to %s, which costs CPU time: %s", hosts, c.reason),
		Remedy: "update the driver or the firmware of the uplink, and reboot",
	}

	// An administrator may have turned GSO off on purpose, and the daemon cannot tell.
	if c.reason == gsoFoundOff {
		result = note("offload", fmt.Sprintf("GSO for the tunnel to %s was %s, which costs CPU time", hosts, c.reason))
		result.Remedy = "reboot, to have the daemon test GSO again"
	}

	// A network card sees only finished ESP packets, so the fault must be in the kernel.
	if c.encrypted {
		result.Detail = "Large packets get lost with the ESP offload of Linux 6.12.114 to 6.12.120."
		result.Remedy = "upgrade the kernel or stop loading the offload's module, and reboot"
	}
	return result
}
