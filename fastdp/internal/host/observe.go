package host

import "sync"

// ObserveDevices makes Run call changed with the name of each device that may have changed, or with
// an empty name if any device may have changed.
func (h *Host) ObserveDevices(changed func(name string)) {
	h.observers.mu.Lock()
	defer h.observers.mu.Unlock()
	h.observers.funcs = append(h.observers.funcs, changed)
}

// deviceChanged marks everything that depends on a device, and reports whether the device is a port. It does not
// start a pass.
func (h *Host) deviceChanged(name string) (isPort bool) {
	h.devices.Mark(name)
	h.uplinks.tasks.Mark(name)
	h.observers.notify(name)
	h.markTasks()
	return h.ports.find(name) != nil
}

func (h *Host) markTasks() {
	for _, task := range h.maintained {
		task.MarkAll()
	}
}

// portChanged is like deviceChanged for the record of a port, and starts a pass. It also covers a repair that has
// skipped the port while it was locked.
func (h *Host) portChanged(name string) {
	h.deviceChanged(name)
	h.reconciler.Wake()
}

// recheck starts the repair of a device's filters, or of all devices' filters if the name is empty.
func (h *Host) recheck(device string) {
	if device == "" {
		h.devices.MarkAll()
	} else {
		h.devices.Mark(device)
	}
	h.reconciler.Wake()
}

// observers holds everything that follows the changes of devices.
type observers struct {
	mu       sync.Mutex
	funcs    []func(name string)
	trackers []*addressTracker
}

func (o *observers) notify(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, changed := range o.funcs {
		changed(name)
	}
	for _, t := range o.trackers {
		t.mark(name)
	}
}

func (o *observers) close() {
	o.mu.Lock()
	trackers := o.trackers
	o.mu.Unlock()
	for _, t := range trackers {
		t.close()
	}
}
