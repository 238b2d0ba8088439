package demo

import (
	"fmt"
	"io"
	"net/netip"
	"strings"
	"text/tabwriter"
)

// Report contains the results of a demo.
type Report struct {
	OK        bool               `json:"ok"`
	Hosts     []HostReport       `json:"hosts"`
	PingMS    PingReport         `json:"ping_ms"`
	DNS       map[string]string  `json:"dns"`                // resolved addresses by name
	TCPMbitS  float64            `json:"tcp_mbit_s"`         // one stream, first to last container
	Mode      string             `json:"mode"`               // how the hosts forward frames: the value of --mode in use
	Overlay   string             `json:"overlay"`            // overlay in use when the links were established
	Fallback  string             `json:"fallback,omitempty"` // another overlay that was in use after a measurement
	Encrypted bool               `json:"encrypted"`
	Seconds   map[string]float64 `json:"seconds"` // time from the start to the end of each step
	Error     string             `json:"error,omitempty"`
}

// HostReport describes one host of the demo.
type HostReport struct {
	Name      string       `json:"name"`
	Peer      string       `json:"peer"`
	Underlay  netip.Addr   `json:"underlay"`
	Port      string       `json:"port"` // type of the port between bridge and switch
	Container string       `json:"container"`
	Address   netip.Prefix `json:"address"`
	DNSName   string       `json:"dns_name"`
}

// PingReport contains round-trip times in milliseconds.
type PingReport struct {
	Min    float64 `json:"min"`
	Median float64 `json:"median"`
	Max    float64 `json:"max"`
	Sent   int     `json:"sent"`
	Lost   int     `json:"lost"`
}

// WriteTable prints the report as a table.
func (r *Report) WriteTable(out io.Writer) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "host\tpeer\tunderlay\tcontainer\taddress\tname\tport")
	for _, h := range r.Hosts {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", h.Name, h.Peer, h.Underlay, h.Container, h.Address, h.DNSName, h.Port)
	}
	_ = w.Flush()
	encrypted := "unencrypted"
	if r.Encrypted {
		encrypted = "encrypted"
	}
	fmt.Fprintf(out, "\ncarried by  %s, %s\n", r.Overlay, encrypted)
	if r.Fallback != "" {
		fmt.Fprintf(out, "fallback    to %s during the measurements\n", r.Fallback)
	}
	fmt.Fprintf(out, "forwarding  %s\n", r.forwarding())
	fmt.Fprintf(out, "ping        %.2f ms median of %d (%.2f to %.2f, %d lost)\n", r.PingMS.Median, r.PingMS.Sent, r.PingMS.Min, r.PingMS.Max, r.PingMS.Lost)
	for name, addr := range r.DNS {
		fmt.Fprintf(out, "dns         %s is %s\n", name, addr)
	}
	fmt.Fprintf(out, "tcp         %.0f Mbit/s, one stream\n", r.TCPMbitS)
}

// forwarding says where frames are forwarded.
func (r Report) forwarding() string {
	switch {
	case strings.HasPrefix(r.Overlay, "fastdp"):
		return "in the kernel, mode " + r.Mode
	case r.Encrypted:
		return `in user space; try --password "" for kernel forwarding`
	}
	return "in user space"
}
