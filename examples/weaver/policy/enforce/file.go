package enforce

import (
	"encoding/json"
	"errors"
	"os"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/textfile"
)

// maxStored limits the size of [Config.File]. A pod takes about 500 bytes, and Kubernetes supports
// 150,000 pods.
const maxStored = 256 << 20

// restore reads the objects of the previous run. Without them, the rules of that run stay until the API server answers.
func (e *Enforcer) restore() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.cfg.File == "" || e.ready {
		return
	}
	data, err := textfile.ReadRegular(e.cfg.File, maxStored)
	var o policy.Objects
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	if errors.Is(err, os.ErrNotExist) {
		return
	}
	if e.fault(storedObjects, err); err == nil {
		e.compiler.Replace(o)
		e.known()
	}
}

// savePolicies saves the objects if a policy has changed. After a crash, the next run would otherwise replace the
// kernel's rules with rules that lack that policy. Pods change far more often, and a pod that is missing from the
// file is isolated by every policy that might select it.
func (e *Enforcer) savePolicies() {
	e.mu.Lock()
	due := e.urgent
	e.mu.Unlock()

	if due {
		e.save()
	}
}

// save writes the objects for the next run, if they have changed.
func (e *Enforcer) save() {
	e.mu.Lock()
	if e.cfg.File == "" || !e.ready || !e.changed {
		e.mu.Unlock()
		return
	}
	o := e.compiler.State().Objects()
	e.changed = false
	e.urgent = false
	e.mu.Unlock()

	data, err := json.Marshal(o) // objects are not changed after they were given
	if err == nil {
		err = atomicfile.Write(e.cfg.File, data, 0o600)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.changed = e.changed || err != nil
	e.fault(storedObjects, err)
}
