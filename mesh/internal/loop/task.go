package loop

import "time"

// A Task is work that a Loop runs at a scheduled time. Its methods must be called on the loop.
type Task struct {
	Run func(now time.Time)

	due  time.Time // zero if the task is not scheduled
	last time.Time
}

// Schedule makes the task run at the given time, unless it is already due earlier.
func (t *Task) Schedule(at time.Time) {
	if t.due.IsZero() || at.Before(t.due) {
		t.due = at
	}
}

// Throttle schedules the task for now, or for the moment when pause has passed since it last ran.
func (t *Task) Throttle(pause time.Duration) {
	now := time.Now()
	t.Schedule(now.Add(max(0, t.last.Add(pause).Sub(now))))
}

// Cancel unschedules the task.
func (t *Task) Cancel() { t.due = time.Time{} }

// Due returns when the task will run, or the zero time if it is not scheduled.
func (t *Task) Due() time.Time { return t.due }

// RunIfDue runs the task if its time has come.
func (t *Task) RunIfDue(now time.Time) {
	if !t.due.IsZero() && !t.due.After(now) {
		t.due, t.last = time.Time{}, now
		t.Run(now)
	}
}

func earliest(tasks []*Task) (first time.Time) {
	for _, t := range tasks {
		if !t.due.IsZero() && (first.IsZero() || t.due.Before(first)) {
			first = t.due
		}
	}
	return first
}
