package sleeve

import "net/netip"

// NATStatus describes the NAT in front of this host, as inferred from the addresses at which its
// neighbours see its datagrams.
type NATStatus struct {
	// Type is one of:
	//   - "none": no neighbour sees a translated address. There may still be a firewall.
	//   - "cone": the external port is the same for all destinations, or equals the local port.
	//   - "symmetric": neighbours see different external ports.
	//   - "unknown": the port is translated, and only one neighbour outside the NAT has seen it.
	Type string `json:"type"`
	// External is the address that a neighbour sees. Public IPv4 addresses take precedence.
	External netip.AddrPort `json:"external"`
}

// NAT returns what is known about the NAT in front of this host, or nil if no neighbour has reported an
// address yet. It uses only the links that exist anyway, and sends nothing.
func (o *Overlay) NAT() *NATStatus {
	kind, external := o.v2.NAT()
	if !external.IsValid() {
		return nil
	}
	return &NATStatus{Type: kind, External: external}
}
