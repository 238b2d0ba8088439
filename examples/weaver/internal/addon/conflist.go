package addon

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	// baseVersion is the highest CNI version that Weave Net's plugin accepts. Runtimes that know
	// the key versionsKey select the highest version listed there instead.
	baseVersion = "0.3.0"
	versionsKey = "cniVersions"
	// checksumKey holds a hash of the rest of the file, which shows whether somebody has edited it.
	checksumKey = "weaverChecksum"
	maxConflist = 1 << 20
)

// cniVersions are the versions that our plugin supports.
var cniVersions = []string{baseVersion, "0.3.1", "0.4.0", "1.0.0", "1.1.0"}

// capabilities maps the standard plugins that are chained after ours to their capabilities.
var capabilities = map[string]string{"portmap": "portMappings", "bandwidth": "bandwidth"}

// conflist is a CNI network configuration list.
type conflist map[string]any

func newConflist(hairpin bool, chained, versions []string) conflist {
	own := conflist{"type": cni.Name, "hairpinMode": hairpin, "capabilities": conflist{"mac": true}}
	return chain(own, chained, versions)
}

// chain returns a list with our plugin's configuration, followed by some of the standard plugins.
func chain(own conflist, chained, versions []string) conflist {
	plugins := []any{own}
	for _, name := range chained {
		plugins = append(plugins, conflist{"type": name, "capabilities": conflist{capabilities[name]: true}})
	}
	c := conflist{"cniVersion": baseVersion, "name": "weave", "plugins": plugins}
	if len(versions) > 1 {
		c[versionsKey] = versions
	}
	return c
}

// weaveNetConflist returns the configuration that Weave Net installs.
func weaveNetConflist(hairpin bool) conflist {
	return conflist{"cniVersion": baseVersion, "name": "weave", "plugins": []any{
		conflist{"name": "weave", "type": cni.Name, "hairpinMode": hairpin},
		conflist{"type": "portmap", "capabilities": conflist{"portMappings": true}, "snat": true},
	}}
}

// checksum hashes the content. It does not depend on white space or on the order of keys.
func (c conflist) checksum() string {
	content := maps.Clone(c)
	delete(content, checksumKey)
	text, _ := json.Marshal(content) // it holds only JSON values
	return fmt.Sprintf("%.16x", sha256.Sum256(text))
}

// generated reports whether c is unchanged since this add-on, an earlier version or Weave Net wrote
// it. The latter two wrote no checksum, so their files are recognized by their content.
func (c conflist) generated(hairpin bool) bool {
	if sum, found := c[checksumKey]; found {
		return sum == c.checksum()
	}
	known := []conflist{weaveNetConflist(hairpin)}
	for _, chained := range [][]string{nil, {"portmap"}, {"bandwidth"}, {"portmap", "bandwidth"}} {
		known = append(known, chain(conflist{"type": cni.Name, "hairpinMode": hairpin}, chained, nil))
	}
	return slices.ContainsFunc(known, func(k conflist) bool {
		k["cniVersion"] = c["cniVersion"]
		return (k["cniVersion"] == baseVersion || k["cniVersion"] == "1.0.0") && k.checksum() == c.checksum()
	})
}

func (c conflist) write(path string) error {
	text, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(path, append(text, '\n'), 0o644)
}

// readConflist returns nil if the file is missing or empty, as it may be after a crash. It returns
// an empty list if the file is not valid JSON.
func readConflist(path string) (conflist, error) {
	text, err := textfile.ReadRegular(path, maxConflist)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("CNI configuration: %w", err)
	}
	if len(bytes.TrimSpace(text)) == 0 {
		return nil, nil
	}
	var c conflist
	if json.Unmarshal(text, &c) != nil {
		return conflist{}, nil
	}
	return c, nil
}

// replace writes want to the file that c was read from, unless the file is up to date.
func (c conflist) replace(path string, want conflist) error {
	if want[checksumKey] = want.checksum(); c[checksumKey] == want[checksumKey] {
		return nil
	}
	return want.write(path)
}
