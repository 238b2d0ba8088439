package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"github.com/overweave/overweave/fastdp/snapshot"
)

// QueryParameter is the parameter of GET /report that holds a [Query] as JSON.
const QueryParameter = "only"

// A Query selects the parts of a [Report] that can be large. The zero Query selects only the version, the
// host's name and nickname, the configuration of its bridge, and the settings and counters of DNS.
//
// A report has at least the selected parts. A daemon of release 0.9 always sends all parts, and so
// does a daemon that does not know a field of the query. Do not rely on the daemon to filter a list.
type Query struct {
	// Problems also selects the status of Kubernetes, of network policies and of flow records.
	snapshot.Sections

	// Allocation is like Allocators, but omits the ring and the lists of peers.
	Allocation bool `json:",omitempty"`

	Attachments bool `json:",omitempty"` // all attachments of this host
	Services    bool `json:",omitempty"` // all services of the cluster
	Names       bool `json:",omitempty"` // all DNS records of the cluster, including removed records
	LocalNames  bool `json:",omitempty"` // the DNS records that this host has registered

	// Containers selects the attachments and the DNS records that these texts may refer to: IDs, ports,
	// addresses, pods, network namespaces, or the first labels of DNS names. It also selects the other
	// attachments and records of the same containers, and the names and nicknames of the records' hosts.
	Containers []string `json:",omitempty"`
}

// ReportOf is like [Client.Report], but asks only for some parts. Use it for frequent requests, because the
// complete report of a large cluster has many megabytes.
func (c *Client) ReportOf(ctx context.Context, q Query) (r Report, err error) {
	text, err := json.Marshal(q)
	if err != nil {
		return r, err
	}

	err = c.Call(ctx, http.MethodGet, "/report?"+url.Values{QueryParameter: {string(text)}}.Encode(), nil, &r)
	return r, err
}
