package wiring

// Names are the names that the devices around a bridge have in any mode. A fake host uses them too.
type Names struct {
	TAP          string // the switch's port
	Inner        string // the bridge's end of a veth pair
	PacketPair   string // the other end of that pair, if the switch has a packet socket
	DatapathPair string // the other end of that pair in ModeBridged, or of Anchor
	Datapath     string // in ModeBridged
	Anchor       string // in ModeVXLAN
}

// NamesFor returns the device names for a bridge.
func NamesFor(bridge string) Names {
	d := namesFor(bridge)
	return Names{
		TAP:          d.tap,
		Inner:        d.inner,
		PacketPair:   d.outer,
		DatapathPair: d.dpOuter,
		Datapath:     d.datapath,
		Anchor:       d.anchor,
	}
}
