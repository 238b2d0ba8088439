package simulation

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// listVersions are the versions of a guest's inbound and outbound lists. A missing list has version 0.
type listVersions [2]int

func versionsOf(from, to *allow.List) (v listVersions) {
	for i, list := range []*allow.List{from, to} {
		if list != nil {
			_, _ = fmt.Sscanf(list.String(), listFormat, &v[i]) // any other list counts as missing
		}
	}
	return v
}

func (v listVersions) newest(other listVersions) listVersions {
	return listVersions{max(v[0], other[0]), max(v[1], other[1])}
}

// A disk lists everything that has been seen on a host's disk. Only a restore or a wipe removes
// something from it, so the checks notice whatever the daemon deletes or overwrites.
type disk struct {
	networks map[string]bool         // by ID
	guests   map[string]listVersions // by ID
}

func newDisk() disk { return disk{networks: map[string]bool{}, guests: map[string]listVersions{}} }

// union returns a new disk with the newest contents of some disks.
func union(disks ...disk) disk {
	all := newDisk()
	for _, d := range disks {
		maps.Copy(all.networks, d.networks)
		for id, versions := range d.guests {
			all.guests[id] = all.guests[id].newest(versions)
		}
	}
	return all
}

// A backup is a copy of a host's files.
type backup struct {
	dir      string
	contents disk
}

// snapshot copies and reads the files of a running host.
func (r *recovery) snapshot(h *host) backup {
	b := backup{dir: r.t.TempDir(), contents: newDisk()}

	// The format of the registry is private, but it stores every network that it lists.
	for _, n := range h.Node().Parts().Networks.List() {
		b.contents.networks[n.ID] = true
	}

	r.must(h.CopyDisk(b.dir), "copy the disk of", h)
	r.must(b.readGuests(r.refusedLists), "read the disk of", h)
	return b
}

// readGuests fills b.contents.guests. It skips the lists of requests that have failed, because such a
// list may be stored only with the copy of a guest that is leaving the host.
func (b backup) readGuests(refusedLists map[int]bool) error {
	state, err := store.Open(nodeext.Prefix(b.dir + "/"))
	if err != nil {
		return err
	}
	attachments, errAttachments := state.Attachments()
	records, errRecords := state.Movables()
	if err := errors.Join(errAttachments, errRecords, state.Close()); err != nil {
		return err
	}

	for _, encoded := range records {
		var record movable.Record
		if err := json.Unmarshal(encoded, &record); err != nil {
			return err
		}

		att, err := record.Workload()
		if err != nil {
			return err
		}
		att.Keep = record.Live()
		attachments = append(attachments, att)
	}

	guests := b.contents.guests
	for _, att := range attachments {
		versions := versionsOf(att.AllowFrom, att.AllowTo)
		for i, version := range versions {
			if refusedLists[version] {
				versions[i] = 0
			}
		}

		if att.Keep {
			guests[att.ID] = guests[att.ID].newest(versions)
		}
	}
	return nil
}

// readDisks notes what the running hosts have stored.
func (r *recovery) readDisks() {
	for _, h := range r.hosts {
		if h.Node() != nil {
			b := r.snapshot(h)
			r.disks[h] = union(r.disks[h], b.contents)
			r.must(os.RemoveAll(b.dir), "delete a snapshot of", h)
		}
	}
}

func (r *recovery) backUp(h *host) {
	r.history.note("make backup %d of %s", len(r.backups[h]), h)
	r.backups[h] = append(r.backups[h], r.snapshot(h))
}

// replaceDisk wipes the disk of the scene's host, or restores any of its backups. The host keeps
// its peer name.
func (r *recovery) replaceDisk(sc scene) {
	h := sc.host
	b := backup{dir: r.t.TempDir()}

	if sc.chance(0.35) {
		r.history.note("wipe %s", h)
		r.noteMishap(wiped, h)
	} else {
		number := sc.IntN(len(r.backups[h]))
		b = r.backups[h][number]
		r.history.note("restore backup %d of %s", number, h)
		r.noteMishap(restored, h)
	}

	r.must(h.ReplaceDisk(b.dir), "replace the disk of", h)
	r.disks[h] = b.contents
}
