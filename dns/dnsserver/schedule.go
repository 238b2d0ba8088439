package dnsserver

import (
	"container/heap"
	"sync"
	"time"
)

// A schedule runs the timeouts of all queries on one timer. Setting a timer of the runtime often wakes
// another thread. A new query's timeout is nearly always later than the timeout for which this timer is
// already set, so the schedule rarely touches the timer.
//
// The zero value is ready for use. It is safe for concurrent use.
type schedule struct {
	mu     sync.Mutex
	alarms alarmHeap
	timer  *time.Timer
	armed  time.Time // when the timer fires; zero if it is not running
}

// An alarm is an entry of a schedule.
type alarm struct {
	ring  func() // must not block
	due   time.Time
	set   bool
	index int // in schedule.alarms
}

// set arranges for a.ring to be called at due, instead of any earlier setting.
func (s *schedule) set(a *alarm, due time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.due = due
	if a.set {
		heap.Fix(&s.alarms, a.index)
	} else {
		heap.Push(&s.alarms, a)
	}
	s.arm()
}

// clear removes an alarm. A call of a.ring may already be under way.
func (s *schedule) clear(a *alarm) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.set {
		heap.Remove(&s.alarms, a.index)
	}
}

// arm makes sure that the timer fires no later than the first alarm. The caller must hold s.mu.
func (s *schedule) arm() {
	if len(s.alarms) == 0 || !s.armed.IsZero() && !s.alarms[0].due.Before(s.armed) {
		return
	}
	s.armed = s.alarms[0].due
	if s.timer == nil {
		s.timer = time.AfterFunc(time.Until(s.armed), s.fire)
	} else {
		s.timer.Reset(time.Until(s.armed))
	}
}

func (s *schedule) fire() {
	var due []*alarm
	s.mu.Lock()
	now := time.Now()
	for len(s.alarms) > 0 && !s.alarms[0].due.After(now) {
		due = append(due, heap.Pop(&s.alarms).(*alarm))
	}
	s.armed = time.Time{}
	s.arm()
	s.mu.Unlock()
	for _, a := range due {
		a.ring()
	}
}

// alarmHeap implements heap.Interface. The earliest alarm comes first.
type alarmHeap []*alarm

func (h alarmHeap) Len() int           { return len(h) }
func (h alarmHeap) Less(i, j int) bool { return h[i].due.Before(h[j].due) }

func (h alarmHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *alarmHeap) Push(x any) {
	a := x.(*alarm)
	a.index, a.set = len(*h), true
	*h = append(*h, a)
}

func (h *alarmHeap) Pop() any {
	last := len(*h) - 1
	a := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	a.set = false
	return a
}
