package api

import (
	"context"
	"net/http"

	"github.com/overweave/overweave/fastdp/node/backup"
)

// ApplyRequest is the body of POST /apply.
type ApplyRequest struct {
	Cluster backup.Cluster `json:"cluster"`
	Options backup.Options `json:"options,omitzero"`
}

// ApplyResponse is the response to POST /apply. If Invalid is set, the daemon has changed nothing.
type ApplyResponse struct {
	Results []backup.Result    `json:"results,omitempty"`
	Invalid *backup.FieldError `json:"invalid,omitempty"`
}

// Export returns what operators have declared in the whole cluster, like node.Node.Export.
func (c *Client) Export(ctx context.Context) (saved backup.Cluster, err error) {
	err = c.Call(ctx, http.MethodPost, "/export", struct{}{}, &saved)
	return saved, err
}

// Apply creates whatever the daemon's host lacks of a backup, like node.Node.Apply.
func (c *Client) Apply(ctx context.Context, saved backup.Cluster, o backup.Options) ([]backup.Result, error) {
	var response ApplyResponse
	err := c.Call(ctx, http.MethodPost, "/apply", ApplyRequest{Cluster: saved, Options: o}, &response)
	if response.Invalid != nil {
		return nil, response.Invalid
	}
	return response.Results, err
}
