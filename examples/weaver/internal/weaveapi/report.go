package weaveapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/status"
)

const templateError = "error during template execution"

// maxTemplates is how many templates run at a time. Further requests wait.
const maxTemplates = 2

func (s server) proxy() []string {
	if s.ProxyAddresses == nil {
		return nil
	}
	return s.ProxyAddresses()
}

func (s server) status(w http.ResponseWriter, _ *http.Request) {
	write(w, status.WeaveNetSummary(s.Report(status.WeaveNetSummaryQuery), s.proxy()))
}

func (s server) statusPart(w http.ResponseWriter, r *http.Request) {
	part := r.PathValue("part")
	text, service, known := status.WeaveNetPart(s.Report(status.Parts[part].Query), part)
	switch {
	case !known:
		http.NotFound(w, r)
	case !service:
		setCause(w, fmt.Errorf("%s is disabled", r.PathValue("part")))
		http.Error(w, templateError, http.StatusInternalServerError)
	default:
		write(w, text)
	}
}

// report sends the report as JSON, or the result of a template on it.
func (s server) report(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Accept") == "application/json" && !r.URL.Query().Has("format") {
		w.Header().Set("Content-Type", "application/json")
		text, err := json.MarshalIndent(s.describe(true), "", "    ")
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		_, _ = w.Write(text)
		return
	}
	formats := r.URL.Query()["format"]
	if len(formats) != 1 {
		http.Error(w, "error: must supply one format parameter", http.StatusBadRequest)
		return
	}
	select {
	case s.templates <- struct{}{}:
	case <-r.Context().Done():
		http.Error(w, "request canceled", http.StatusServiceUnavailable)
		return
	}
	text, err := func() (string, error) {
		defer func() { <-s.templates }()
		return httpapi.ExecuteTemplate(r.Context(), formats[0], s.describe(mayUseRecords(formats[0])))
	}()
	switch {
	case errors.Is(err, httpapi.ErrTemplateSyntax), errors.Is(err, httpapi.ErrTemplateLimit):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case err != nil:
		s.Log.Debug("report template failed", "err", setCause(w, err)) // anyone may send templates, so do not flood the log
		http.Error(w, templateError, http.StatusInternalServerError)
	default:
		write(w, text)
	}
}

// Report has the fields of Weave Net's report, as specified in section 9 of
// docs/protocol/weavenet-http-api.md. The sections of disabled services are omitted.
type Report struct {
	Ready        bool
	Version      string
	VersionCheck struct { // there is none
		Enabled, Success bool
		NewVersion       string
		NextCheckAt      time.Time
	}
	Router *Router `json:",omitempty"`
	IPAM   *IPAM   `json:",omitempty"`
	DNS    *DNS    `json:",omitempty"`
	Proxy  *Proxy  `json:",omitempty"`
}

// Proxy is the report's section about the Docker API proxy.
type Proxy struct{ Addresses []string }

// fieldAction matches a template's action that only prints a field, such as {{.Router.Name}}.
var fieldAction = regexp.MustCompile(`\{\{\s*((?:\.\w+)+)\s*\}\}`)

// mayUseRecords reports whether the result of a template can depend on the DNS records, of which there may be very
// many. Scripts usually ask for a single field.
func mayUseRecords(template string) bool {
	actions := fieldAction.FindAllStringSubmatch(template, -1)
	if len(actions) != strings.Count(template, "{{") {
		return true
	}
	return slices.ContainsFunc(actions, func(action []string) bool {
		return action[1] == ".DNS" || strings.HasPrefix(action[1], ".DNS.Entries")
	})
}

func (s server) describe(withRecords bool) Report {
	r := s.Report(api.Query{Peers: true, Allocators: true, Names: withRecords})
	out := Report{Ready: true, Version: r.Version, Router: router(r)}
	if r.IPAM != nil {
		out.IPAM = addressSpace(r.IPAM)
	}
	if r.DNS != nil {
		out.DNS = names(r.DNS)
	}
	if addrs := s.proxy(); addrs != nil {
		out.Proxy = &Proxy{addrs}
	}
	return out
}
