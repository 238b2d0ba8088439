package dnsserver

import (
	"container/heap"
	"container/list"
	"net/netip"
)

// A tenant is a workload in its network; see Config.Tenant.
type tenant struct{ network, workload string }

func (s *Server) tenantOf(client netip.Addr) tenant {
	if s.tenant == nil {
		return tenant{workload: client.String()}
	}
	network, workload := s.tenant(client)
	return tenant{network, workload}
}

// A fairSet holds the items that occupy a scarce resource, and selects the item to evict when the resource
// runs out: the least recently used item of the largest workload in the largest network. Networks
// therefore converge on equal shares, and so do the workloads of a network (max-min fairness).
//
// The zero value is an empty set. It is not safe for concurrent use.
type fairSet[T any] struct {
	root account
}

// An account adds up the weight of the items of a workload, a network or the whole set.
type account struct {
	name   string
	weight int
	parent *account
	index  int // in parent.largest

	children map[string]*account // the networks of the set, or the workloads of a network; none is empty
	largest  accountHeap         // the same accounts
	items    list.List           // of a workload; least recently used first
}

// A fairItem is a member of a fairSet.
type fairItem[T any] struct {
	value   T
	weight  int
	account *account // nil once the item has been removed
	element *list.Element
}

func (i *fairItem[T]) owner() tenant { return tenant{i.account.parent.name, i.account.name} }

// add adds an item. Its weight must be positive.
func (s *fairSet[T]) add(owner tenant, value T, weight int) *fairItem[T] {
	workload := s.root.open(owner.network).open(owner.workload)
	item := &fairItem[T]{value: value, weight: weight, account: workload}
	item.element = workload.items.PushBack(item)
	workload.charge(weight)
	return item
}

// remove removes an item, and reports whether it was still in the set.
func (s *fairSet[T]) remove(item *fairItem[T]) bool {
	if item.account == nil {
		return false
	}
	item.account.items.Remove(item.element)
	item.account.charge(-item.weight)
	item.account = nil
	return true
}

// touch marks an item as recently used, if it is still in the set.
func (s *fairSet[T]) touch(item *fairItem[T]) {
	if item.account != nil {
		item.account.items.MoveToBack(item.element)
	}
}

// weights returns the weight of a tenant's whole network, and of its workload.
func (s *fairSet[T]) weights(t tenant) (network, workload int) {
	n := s.root.children[t.network]
	if n == nil {
		return 0, 0
	}
	if w := n.children[t.workload]; w != nil {
		return n.weight, w.weight
	}
	return n.weight, 0
}

// victim returns the item to evict. The set must not be empty.
func (s *fairSet[T]) victim() *fairItem[T] { return s.victimIn(s.root.largest[0].name) }

// victimIn returns the item to evict from a network, which must have items.
func (s *fairSet[T]) victimIn(network string) *fairItem[T] {
	return s.root.children[network].largest[0].items.Front().Value.(*fairItem[T])
}

// open returns the child with a name, and creates it if necessary.
func (a *account) open(name string) *account {
	if child := a.children[name]; child != nil {
		return child
	}
	if a.children == nil {
		a.children = map[string]*account{}
	}
	child := &account{name: name, parent: a}
	a.children[name] = child
	heap.Push(&a.largest, child)
	return child
}

// charge changes the weight of an account and of its ancestors, and deletes the accounts that become empty.
func (a *account) charge(weight int) {
	a.weight += weight
	if a.parent == nil {
		return
	}
	if a.weight == 0 {
		heap.Remove(&a.parent.largest, a.index)
		delete(a.parent.children, a.name)
	} else {
		heap.Fix(&a.parent.largest, a.index)
	}
	a.parent.charge(weight)
}

// accountHeap implements heap.Interface. The heaviest account comes first.
type accountHeap []*account

func (h accountHeap) Len() int           { return len(h) }
func (h accountHeap) Less(i, j int) bool { return h[i].weight > h[j].weight }

func (h accountHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *accountHeap) Push(x any) {
	a := x.(*account)
	a.index = len(*h)
	*h = append(*h, a)
}

func (h *accountHeap) Pop() any {
	last := len(*h) - 1
	a := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return a
}
