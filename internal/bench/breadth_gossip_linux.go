package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
)

const (
	usualKeys     = 10000
	usualElements = 1000
)

// A gossipFixture is a Map and a Set that two peers share.
type gossipFixture struct {
	inputs
	routers []*mesh.Router
	keys    []string
	maps    [2]*gossip.Map
	set     gossip.Set
	state   *gossip.State[gossip.Set]
}

func (f *gossipFixture) about() string {
	return fmt.Sprintf("gossip: a Map of %d keys and a Set of %d elements, on two peers", f.in.count(usualKeys), f.in.count(usualElements))
}

func (f *gossipFixture) calls(ctx context.Context) []call {
	key := func() string { return pick(f.random, f.keys) }
	newValue := func() []byte { return fmt.Append(nil, f.random.Uint64()) }
	set := func() error { return f.maps[0].Set(key(), newValue()) }
	element := func() gossip.Set { return gossip.Set{fmt.Sprintf("element-%x", f.random.Uint32())} }

	return []call{
		{item("gossip.Map.Get"), func() error { return found(f.maps[0].Get(key())) }},
		{item("gossip.Map.Prefix, of one key"), func() error { return iterate(f.maps[0].Prefix(key())) }},
		{listing("gossip.Map.All"), func() error { return iterate(f.maps[0].All()) }},
		{item("gossip.Map.Status"), value(func() any { return f.maps[0].Status() })},
		{item("gossip.Map.WatchPrefix, of one key"), func() error {
			for range f.maps[0].WatchPrefix(ctx, key()) {
				return nil
			}
			return errors.New("no event")
		}},
		{item("gossip.Map.Set"), set},
		{item("gossip.Map.Set and Flush"), func() error { return errors.Join(set(), f.maps[0].Flush(ctx)) }},
		{item("gossip.Map.Delete and Set"), func() error {
			key := key()
			return errors.Join(f.maps[0].Delete(key), f.maps[0].Set(key, newValue()))
		}},
		{item("gossip.Map.Set, with a TTL"), func() error { return f.maps[0].Set(key(), newValue(), gossip.WithTTL(time.Hour)) }},
		{listing("gossip.NewMap and WaitSync"), func() error { return errors.Join(f.maps[1].Close(), f.openMap(ctx, 1)) }},

		// A Set cannot shrink, so each round adds a few percent to the shared Set of the usual size.
		{item("gossip.Set.Merge, of one element"), func() error { return found(f.set.Merge(element())) }},
		{item("gossip.State.Change, adding to a Set"), paced(func() error {
			f.state.Change(func(gossip.Set) gossip.Set { return element() })
			return f.state.Err()
		})},
	}
}

func (f *gossipFixture) open(ctx context.Context, g *group, _ string) (err error) {
	if f.routers, err = g.startMesh(ctx, len(f.maps)); err != nil {
		return err
	}

	f.set, _ = gossip.Set{}.Merge(f.in.labels("element", usualElements))
	for i, r := range f.routers {
		if f.state, err = gossip.NewState(r, "set", f.set, gossip.DecodeSet, nil); err != nil {
			return err
		}
		if err := f.openMap(ctx, i); err != nil {
			return err
		}
	}

	f.keys = f.in.labels("key", usualKeys)
	for _, key := range f.keys {
		if err := f.maps[0].Set(key, []byte(key)); err != nil {
			return err
		}
	}
	return f.maps[0].Flush(ctx)
}

// openMap gives a peer a new replica, and waits until the replica has all keys.
func (f *gossipFixture) openMap(ctx context.Context, i int) (err error) {
	if f.maps[i], err = gossip.NewMap(gossip.MapConfig{Bus: f.routers[i], Channel: "map"}); err != nil {
		return err
	}
	go f.maps[i].Run(ctx) // ends when the map is closed, or with the process

	if len(f.keys) == 0 {
		return nil
	}
	return f.maps[i].WaitSync(ctx)
}

// iterate reads a sequence, which must not be empty.
func iterate(entries iter.Seq2[string, []byte]) error {
	count := 0
	for range entries {
		count++
	}
	return found(count, count > 0)
}
