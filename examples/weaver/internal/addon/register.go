package addon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	core "k8s.io/api/core/v1"
	failures "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/backoff"
)

const (
	namespace     = "kube-system"
	objectName    = "weave-net" // of all objects, as in Weave Net
	prefix        = "kube-peers.weave.works/"
	peersKey      = prefix + "peers"
	maxConflicts  = 20
	maxAnnotation = 256 << 10            // the API server's limit for all annotations of an object
	lockSpace     = 16 << 10             // the part of that limit that is left for locks
	overflowKey   = "overflow-peers"     // in the ConfigMap's data
	ringlessKey   = "nodes-without-ring" // in the ConfigMap's data
	maxWait       = time.Second          // after a conflict, so that hundreds of nodes do not fail each other's updates
)

// member is a peer with its node, in the form of Weave Net.
type member struct{ PeerName, NodeName string }

// register is the list of all peers of a cluster, with the locks of those that are being removed. It is kept in the annotations of
// a ConfigMap, in the form of Weave Net: section 7.3 of docs/protocol/weavenet-ipam.md.
//
// Annotations have room for about 2,700 members. Further members are kept in the ConfigMap's data,
// which Weave Net preserves but does not read.
type register struct {
	members     []member
	annotations map[string]string
	ringless    map[string]bool // the nodes that have reported that they hold no address ring; in the data too
}

// readRegister decodes the register in a ConfigMap.
func readRegister(c *core.ConfigMap) (r register, err error) {
	if err := r.decode(maps.Clone(c.Annotations)); err != nil {
		return r, err
	}

	r.ringless = map[string]bool{}
	for node := range strings.FieldsSeq(c.Data[ringlessKey]) {
		r.ringless[node] = true
	}
	return r, r.addOverflow(c.Data[overflowKey])
}

// write stores the register in a ConfigMap, and reports whether that has changed the ConfigMap.
func (r *register) write(c *core.ConfigMap) (changed bool) {
	data := map[string]string{}
	maps.Copy(data, c.Data)
	data[overflowKey] = r.cutOverflow()
	data[ringlessKey] = strings.Join(slices.Sorted(maps.Keys(r.ringless)), "\n")
	for _, key := range []string{overflowKey, ringlessKey} {
		if data[key] == "" {
			delete(data, key)
		}
	}

	annotations := r.encode()
	changed = !maps.Equal(annotations, c.Annotations) || !maps.Equal(data, c.Data)
	c.Annotations, c.Data = annotations, data
	return changed
}

// enter registers a peer that holds the address ring, or that is about to create it.
func (r *register) enter(m member) {
	if !slices.Contains(r.members, m) {
		r.members = append(r.members, m)
	}
	delete(r.ringless, m.NodeName)
}

// dropOutdatedReports forgets the reports of a missing ring from nodes that are deleted, and from peers
// that the caller reaches. The caller must have the ring, so those peers have it too. They may run
// Weave Net, which would never say so.
func (r *register) dropOutdatedReports(nodes, reached map[string]bool) {
	maps.DeleteFunc(r.ringless, func(node string, _ bool) bool { return !nodes[node] })
	for _, m := range r.members {
		if reached[m.PeerName] {
			delete(r.ringless, m.NodeName)
		}
	}
}

// lockKey returns the annotation that names the peer which removes another one.
func lockKey(peer string) string {
	return prefix + strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || strings.ContainsRune("-_./", r) {
			return r
		}
		return '_'
	}, peer)
}

// lock reserves the removal of a peer for another one. It fails if a registered peer has it.
func (r *register) lock(peer, by string) bool {
	holder := r.annotations[lockKey(peer)]
	if holder != "" && holder != by && slices.ContainsFunc(r.members, func(m member) bool { return m.PeerName == holder }) {
		return false
	}
	r.annotations[lockKey(peer)] = by
	return true
}

func (r *register) unlock(peer string) { delete(r.annotations, lockKey(peer)) }

// remove removes a peer and the locks that it has.
func (r *register) remove(m member) {
	maps.DeleteFunc(r.annotations, func(key, value string) bool { return strings.HasPrefix(key, prefix) && value == m.PeerName })
	r.members = slices.DeleteFunc(r.members, func(other member) bool { return other == m })
	r.unlock(m.PeerName)
}

func (r *register) decode(annotations map[string]string) error {
	r.annotations = annotations
	if r.annotations == nil {
		r.annotations = map[string]string{}
	}
	var list struct{ Peers []member }
	if text := r.annotations[peersKey]; len(text) > maxAnnotation {
		return fmt.Errorf("annotation %s: longer than %d bytes", peersKey, maxAnnotation)
	} else if text != "" {
		if err := json.Unmarshal([]byte(text), &list); err != nil {
			return fmt.Errorf("annotation %s: %w", peersKey, err)
		}
	}
	r.members = list.Peers
	return nil
}

func (r *register) encode() map[string]string {
	text, _ := json.Marshal(struct{ Peers []member }{r.members}) // strings can be encoded
	r.annotations[peersKey] = string(text)
	return r.annotations
}

// addOverflow adds the members that did not fit into the annotation.
func (r *register) addOverflow(text string) error {
	if text == "" {
		return nil
	}
	var rest []member
	if err := json.Unmarshal([]byte(text), &rest); err != nil {
		return fmt.Errorf("ConfigMap key %s: %w", overflowKey, err)
	}
	listed := map[member]bool{} // Weave Net may have added a member to the annotation again
	for _, m := range r.members {
		listed[m] = true
	}
	r.members = append(r.members, slices.DeleteFunc(rest, func(m member) bool { return listed[m] })...)
	return nil
}

// cutOverflow removes the members that do not fit into the annotation, and returns them encoded.
func (r *register) cutOverflow() string {
	size := 0
	for i, m := range r.members {
		if size += len(`{"PeerName":"","NodeName":""},`) + len(m.PeerName) + len(m.NodeName); size > maxAnnotation-lockSpace {
			text, _ := json.Marshal(r.members[i:]) // strings can be encoded
			r.members = r.members[:i]
			return string(text)
		}
	}
	return ""
}

// register reads the register, and stores it if change has changed it. change is called again if another node was faster.
func (a *Addon) register(ctx context.Context, change func(*register)) error {
	for range maxConflicts {
		found, err := a.configMap(ctx)
		if err != nil {
			return err
		}
		r, err := readRegister(found)
		if err != nil {
			return err
		}

		change(&r)
		if !r.write(found) {
			return nil
		}

		err = a.api.core.Put().Namespace(namespace).Resource("configmaps").Name(objectName).Body(found).Do(ctx).Error()
		if !failures.IsConflict(err) {
			return err
		}
		if err := backoff.Sleep(ctx, rand.N(maxWait)); err != nil {
			return err
		}
	}
	return errors.New("update the peer list in the ConfigMap: too many conflicting updates")
}

// peekRegister reads the register without creating it. A register that is missing, forbidden or damaged has
// no members, because waiting would not repair it, and a node can join the network without it.
func (a *Addon) peekRegister(ctx context.Context) (register, error) {
	c, err := a.getConfigMap(ctx)
	if err != nil && !failures.IsNotFound(err) && !failures.IsForbidden(err) {
		return register{}, fmt.Errorf("get ConfigMap %s: %w", objectName, err)
	}

	r, _ := readRegister(c) // updates of the register report the damage
	return r, nil
}

// getConfigMap reads the ConfigMap with the register. After an error, the result is empty but not nil.
func (a *Addon) getConfigMap(ctx context.Context) (*core.ConfigMap, error) {
	c := &core.ConfigMap{}
	return c, a.api.core.Get().Namespace(namespace).Resource("configmaps").Name(objectName).Do(ctx).Into(c)
}

// configMap returns the ConfigMap with the register, and creates it if it is missing.
func (a *Addon) configMap(ctx context.Context) (*core.ConfigMap, error) {
	c, err := a.getConfigMap(ctx)
	if !failures.IsNotFound(err) {
		return c, err
	}
	c = &core.ConfigMap{ObjectMeta: meta.ObjectMeta{Name: objectName, Namespace: namespace, Labels: map[string]string{"name": objectName}}}
	created := &core.ConfigMap{}
	err = a.api.core.Post().Namespace(namespace).Resource("configmaps").Body(c).Do(ctx).Into(created)
	if failures.IsAlreadyExists(err) { // the nodes of a new cluster start together
		return a.getConfigMap(ctx)
	}
	return created, err
}

func notFound(err error) bool {
	var answer *api.Error
	return errors.As(err, &answer) && answer.Status == http.StatusNotFound
}
