package netdev

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
)

// Host are the network devices of a host. [Devices] implements it.
type Host interface {
	// Send has a device send a frame.
	Send(device string, f Frame) error
	// Offloads reports whether a device takes packets with partial checksums.
	Offloads(device string) (on bool, err error)
	// SetOffloads sets whether a device takes packets with partial checksums, and GSO packets.
	SetOffloads(device string, on bool) error
}

// ErrFoundOff is the reason for offloads that this program did not turn off.
var ErrFoundOff = errors.New("turned off by another program or a previous run")

// Offloads keeps the offloads of devices off where they do not work. It is safe for concurrent use.
type Offloads struct {
	host    Host
	log     *slog.Logger
	repairs atomic.Uint64

	setting sync.Mutex // held while offloads of devices are read or set; taken before mu
	mu      sync.Mutex
	off     map[string]Off // by device
}

// Off says why the offloads of a device are off.
type Off struct {
	Reason error // nil: they are on
	// Trial is what they were turned off for, until it is known whether that helps; nil afterwards.
	Trial any
}

// NewOffloads returns the offloads of a host's devices, which it takes to be on.
func NewOffloads(h Host, log *slog.Logger) *Offloads {
	return &Offloads{host: h, log: log, off: map[string]Off{}}
}

// Get returns why the offloads of a device are off; the zero value if they are on.
func (o *Offloads) Get(device string) Off {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.off[device]
}

// Describe returns the setting of a device for the status.
func (o *Offloads) Describe(device string) string {
	if off := o.Get(device); off.Reason != nil {
		return "off: " + off.Reason.Error()
	}
	return "in use"
}

// Note records why the offloads of a device are off, without a change of the device.
func (o *Offloads) Note(device string, off Off) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.off[device] = off
}

// Set turns the offloads of a device off for a reason, or on if there is none. They stay off until the device is removed.
func (o *Offloads) Set(device string, off Off) error {
	o.setting.Lock()
	defer o.setting.Unlock()
	if err := o.host.SetOffloads(device, off.Reason == nil); err != nil {
		return err
	}
	o.Note(device, off)
	o.log.Warn("fastdp: checksum and segmentation offloads changed", "device", device, "offloads", o.Describe(device))
	return nil
}

// Reconcile turns the offloads of a device off again if it is a new one, or if another program turned them on. It also notes
// offloads that were off before.
func (o *Offloads) Reconcile(device string) {
	o.setting.Lock()
	defer o.setting.Unlock()
	on, err := o.host.Offloads(device)
	switch wantOff := o.Get(device).Reason != nil; {
	case err == nil && !on && !wantOff:
		o.Note(device, Off{Reason: ErrFoundOff})
	case err == nil && on && wantOff:
		if err = o.host.SetOffloads(device, false); err == nil {
			o.repairs.Add(1)
			o.log.Warn("fastdp: checksum and segmentation offloads were on, turned off again", "device", device)
		}
	}
	if err != nil {
		o.log.Debug("fastdp: cannot read or set tunnel offloads", "device", device, "err", err)
	}
}

// Repairs returns how often Reconcile has turned offloads off again.
func (o *Offloads) Repairs() uint64 { return o.repairs.Load() }
