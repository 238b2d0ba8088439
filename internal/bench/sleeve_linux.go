package main

import (
	"context"
	"io"
	"strings"
)

// runSleeve compares the user-space overlays with wireguard-go and the kernel's VXLAN.
func runSleeve(ctx context.Context, args []string, out io.Writer) error {
	all := []figure{
		pingFigure, roundTripFigure, loadedFigure, loadedStreamsFigure, floodedFigure, answeredFigure,
		streamFigure, memoryFigure, costFigure, streamsFigure, floodFigure, packetsFigure, packetCostFigure,
	}
	o := newOptions("sleeve", 5, 3)
	only := o.String("only", "", "only these modes, separated by commas: "+strings.Join(namesOf(sleeveModes()), ", "))
	wanted := o.String("figures", "", "only these figures, separated by commas: "+strings.Join(namesOf(all), ", "))
	o.StringVar(&o.chart, "chart", "", "draw the result into this SVG file")
	if err := o.parse(args); err != nil {
		return err
	}
	modes, err := choose("mode", *only, sleeveModes())
	if err != nil {
		return err
	}
	figures, err := choose("figure", *wanted, all)
	if err != nil {
		return err
	}
	return o.runComparison(ctx, out, modes, figures)
}

func sleeveModes() []mode {
	modes := []mode{
		{name: "vxlan", about: "the kernel's VXLAN and bridge, unencrypted", setup: kernelVXLAN(plainMTU)},
		{name: wireGuardGo, about: "wireguard-go on a TUN device", setup: setupWireGuard},
		{name: tailscale, about: "Tailscale's fork of wireguard-go on a TUN device", setup: setupWireGuard},
		{name: "sleeve-plain", about: "Weave Net's protocol, unencrypted", setup: daemons(weaverConfig{Overlay: "sleeve", Mode: "bridge"})},
		{name: "sleeve", about: "Weave Net's protocol", setup: daemons(weaverConfig{Overlay: "sleeve", Mode: "bridge", Password: benchPassword})},
		{name: "sleeve2-plain", about: "sleeve2, unencrypted", setup: daemons(weaverConfig{Overlay: "sleeve2", Mode: "bridge"})},
		{name: "sleeve2", about: "sleeve2", setup: daemons(weaverConfig{Overlay: "sleeve2", Mode: "bridge", Password: benchPassword})},
	}
	for i := range modes {
		modes[i].reference = wireGuardGo
	}
	return modes
}
