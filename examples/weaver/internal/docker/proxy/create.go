package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
)

const (
	// maxBody limits a request to create a container. It is twice the 2 MiB that Linux allows by
	// default for the arguments and environment of a process.
	maxBody = 4 << 20
	// maxHostname is the maximum length of a host name in Linux.
	maxHostname = 64
)

// create adds the waiting program to a new container, and the DNS settings.
func (p *Proxy) create(w http.ResponseWriter, r *http.Request) {
	if rewriteBody(w, r, func(body []byte) ([]byte, error) { return p.rewrite(r, body) }) {
		p.pass.ServeHTTP(w, r)
	}
}

// rewriteBody replaces the body of r. If that fails, it sends an error response and returns false.
func rewriteBody(w http.ResponseWriter, r *http.Request, rewrite func([]byte) ([]byte, error)) bool {
	body, status, err := httpapi.ReadBody(w, r, maxBody)
	if err != nil {
		fail(w, status, err.Error())
		return false
	}
	body, err = rewrite(body)
	if err != nil {
		status := http.StatusBadRequest
		switch {
		case errdefs.IsNotFound(err):
			status = http.StatusNotFound
		case client.IsErrConnectionFailed(err):
			status = http.StatusBadGateway
		}
		fail(w, status, err.Error())
		return false
	}
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	r.Header.Set("Content-Length", strconv.Itoa(len(body)))
	r.TransferEncoding = nil
	return true
}

// rewrite returns the body of a request for a new container. Fields that this program does not know stay as they are.
func (p *Proxy) rewrite(r *http.Request, body []byte) ([]byte, error) {
	var all map[string]any
	if err := decode(body, &all); err != nil && strings.Contains(err.Error(), "exceeded max depth") {
		return nil, fmt.Errorf("invalid request: %w", err)
	} else if err != nil || all == nil {
		return body, nil // Docker has a message for it
	}
	c := object(all)
	image, _ := c.get("Image").(string)
	host, _ := c.get("HostConfig").(map[string]any)
	if host == nil {
		host = map[string]any{}
	}
	hostConfig := object(host)
	mode, _ := hostConfig.get("NetworkMode").(string)
	env, err := c.list("Env")
	if err != nil {
		return nil, err
	}
	if _, wanted, err := Wanted(mode, env, true); err != nil || !wanted {
		return body, err // without the look-up of the image
	}
	found, err := p.CurrentAPI().ImageInspect(r.Context(), image)
	if errdefs.IsNotFound(err) {
		return nil, noImage{image, err}
	}
	if err != nil || found.Config == nil {
		return body, err
	}
	addrs, wanted, err := Wanted(mode, append(env, found.Config.Env...), !p.OnlyIfAsked)
	if err != nil || !wanted {
		return body, err
	}
	if err := checkImageAddresses(env, addrs); err != nil {
		return nil, err
	}
	if err := c.setExemptions(found.ID, found.Config.Labels); err != nil {
		return nil, err
	}
	if runs, err := c.setCommand(found.Config.Entrypoint, found.Config.Cmd); err != nil || !runs {
		return body, err // Docker has a message for a container without a command
	}
	if err := p.mount(hostConfig); err != nil {
		return nil, err
	}
	if err := p.setNames(r, c, hostConfig); err != nil {
		return nil, err
	}
	c.set("HostConfig", host)
	return json.Marshal(all)
}

// decode decodes JSON without a loss of digits.
func decode(body []byte, v any) error {
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	return decoder.Decode(v)
}

// noImage is the error for an unknown image, in the words of Docker: clients pull the image after this text.
type noImage struct {
	image string
	error
}

func (e noImage) Error() string { return "No such image: " + e.image }
func (e noImage) Unwrap() error { return e.error }

// setCommand puts the waiting program in front of the command. Docker takes entrypoint and command of the image only if those of the
// container are missing, so this applies the same rules.
// It returns false if there is no command.
func (c object) setCommand(imageEntry, imageCommand []string) (runs bool, err error) {
	entry, err := c.list("Entrypoint")
	if err != nil {
		return false, err
	}
	command, err := c.list("Cmd")
	if err != nil {
		return false, err
	}
	if len(entry) == 0 {
		if len(command) == 0 {
			command = imageCommand
		}
		if entry == nil {
			entry = imageEntry
		}
	}
	if len(entry) == 1 && entry[0] == "" { // docker run --entrypoint ""
		entry = nil
	}
	if len(entry)+len(command) == 0 {
		return false, nil
	}
	if len(entry) == 0 || entry[0] != wait.Path { // as in an image made of such a container
		entry = append([]string{wait.Path}, entry...)
	}
	c.set("Entrypoint", entry)
	c.set("Cmd", command)
	return true, nil
}

// mount adds the directory with the waiting program.
func (p *Proxy) mount(hostConfig object) error {
	binds, err := hostConfig.list("Binds")
	if err != nil {
		return err
	}
	binds = slices.DeleteFunc(binds, func(b string) bool {
		f := strings.Split(b, ":")
		return len(f) > 1 && strings.TrimSuffix(f[1], "/") == wait.Dir
	})
	hostConfig.set("Binds", append(binds, p.WaitDir+":"+wait.Dir+":ro"))
	return nil
}

// setNames sets the host name and the DNS server.
func (p *Proxy) setNames(r *http.Request, c, hostConfig object) error {
	if p.Resolver == nil {
		return nil
	}
	domain := strings.Trim(p.Domain, ".")
	name, _ := c.get("Hostname").(string)
	if name == "" {
		name = p.hostname(r.URL.Query().Get("name"), c)
		if name != "" && len(name)+1+len(domain) <= maxHostname {
			c.set("Hostname", name)
			c.set("Domainname", domain)
		}
	}
	return p.setDNS(hostConfig, name != "")
}

// setDNS adds the DNS server and the search domain. A named container searches its own domain.
func (p *Proxy) setDNS(hostConfig object, named bool) error {
	search := "."
	if !named {
		search = strings.Trim(p.Domain, ".") + "."
	}
	servers, err := hostConfig.list("Dns")
	if err != nil {
		return err
	}
	if resolver := p.Resolver(); resolver.IsValid() && !slices.Contains(servers, resolver.String()) {
		hostConfig.set("Dns", append(servers, resolver.String()))
	}
	domains, err := hostConfig.list("DnsSearch")
	if err == nil && len(domains) == 0 {
		hostConfig.set("DnsSearch", []string{search})
	}
	return err
}

// temporary matches what Docker Compose puts before the name of a container that replaces another, until that is removed.
var temporary = regexp.MustCompile("^[0-9a-f]{12}_")

// hostname returns the host name of a container without one, given the container's name.
func (p *Proxy) hostname(name string, c object) string {
	name = temporary.ReplaceAllString(name, "")
	labels, _ := c.get("Labels").(map[string]any)
	if value, _ := labels[p.HostnameLabel].(string); value != "" && p.HostnameLabel != "" {
		name = value
	}
	if p.HostnameMatch == nil {
		return name
	}
	return p.HostnameMatch.ReplaceAllString(name, p.HostnameReplacement)
}

// object is a JSON object, whose keys Docker reads in any case.
type object map[string]any

// key returns a key as the object has it.
func (o object) key(name string) string {
	if _, exact := o[name]; exact {
		return name
	}
	for key := range o {
		if strings.EqualFold(key, name) {
			return key
		}
	}
	return name
}

func (o object) get(name string) any { return o[o.key(name)] }

func (o object) set(name string, value any) { o[o.key(name)] = value }

// list returns a list of strings, nil if the field is missing or null. Docker accepts a string for a list with one element.
func (o object) list(name string) ([]string, error) {
	switch value := o.get(name).(type) {
	case nil:
		return nil, nil
	case string:
		return []string{value}, nil
	case []any:
		list := make([]string, len(value))
		for i, element := range value {
			text, ok := element.(string)
			if !ok {
				return nil, fmt.Errorf("%s: want a list of strings", name)
			}
			list[i] = text
		}
		return list, nil
	}
	return nil, fmt.Errorf("%s: want a list of strings", name)
}
