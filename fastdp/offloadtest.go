package fastdp

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/internal/v2"
)

// offloadName is the entry of a link's Offloads in its status.
const offloadName = "checksums and segmentation"

// This file sends the frames of the offload self-test and acts on its results. See section 4 of
// docs/protocol/fastdp2.md.

var errNoRoute = errors.New("no route to the peer yet")

// espTestVNI is the VNI of the self-test in encrypted tunnels. With the ESP offload, Linux 6.12.114 to
// 6.12.120 drop the GSO packets whose VNI is below 0x500000. With its own VNI, a link could pass the test
// and then lose the frames that it relays to other peers, or be one of a minority that fails and is put on
// hold. No flow of the receiver matches this VNI, because it names one peer as source and destination.
const espTestVNI translate.VNI = 0x001001

// sendTest sends a frame of the self-test.
func (l *vxlanLink) sendTest(e link.Effect) {
	vni, ok := l.vni(l.params.Self, l.params.Remote)
	if l.params.Key != nil {
		vni = espTestVNI
	}

	err := errNoRoute
	if ok {
		f := netdev.Frame{
			Data: e.Frame, Headers: v2.TestPayload, ChecksumStart: v2.TestChecksumStart, ChecksumOffset: v2.TestChecksumOffset, Segment: e.Segment,
		}
		err = l.d.driver.SendFromHost(l.tunnel, vni, func(device string) error { return l.d.devices.Send(device, f) })
	}
	if err == nil {
		return
	}
	l.d.tests.skipped.Add(1)
	l.log.Debug("fastdp: offloads cannot be tested", "err", err)
	l.Mu.Lock()
	l.tester.OffloadTest().Skip(time.Now(), err)
	l.Mu.Unlock()
}

// testNewKey repeats the self-test after the peer has announced a key. The kernel decides for each new
// association whether it uses the ESP offload, so the last result may no longer hold.
func (l *vxlanLink) testNewKey() {
	if l.tester != nil {
		l.retried = false // turning the offloads off may help now
		l.Update(l.tester.OffloadTest().Restart)
	}
}

// concludeTest acts on the result of a self-test. If most links of the tunnel device fail, this
// host's interfaces are the likely cause, so it turns the device's offloads off and repeats the
// tests. If that does not help, or if most links pass, the fault is at the peer or on the path to
// it. The offloads then keep their original setting, and the link goes on hold.
func (l *vxlanLink) concludeTest(failure error) {
	d, device := l.d, l.device()
	off := d.offloads.Get(device)
	if failure == nil {
		if d.tests.passed.Add(1); off.Trial == l {
			d.offloads.Note(device, netdev.Off{Reason: off.Reason}) // turning them off helped, so end the trial
		}
		return
	}
	d.tests.failed.Add(1)
	var err error
	switch {
	case off.Reason == nil && !l.retried && d.mostFail(device):
		l.retried = true
		if err = d.offloads.Set(device, netdev.Off{Reason: failure, Trial: l}); err == nil {
			d.repeatTests(device)
			return
		}
		err = fmt.Errorf("%w, and offloads cannot be turned off: %w", failure, err)
	case off.Trial == l:
		err = d.offloads.Set(device, netdev.Off{})
	}
	l.Mu.Lock()
	defer l.Mu.Unlock()
	l.tester.HoldForTest(cmp.Or(err, failure))
}

// device returns the name of the tunnel device.
func (l *vxlanLink) device() string { return l.d.driver.Device(l.tunnel) }

// endTrial turns offloads back on if they were turned off for this link and no test has yet shown
// that this helps.
func (l *vxlanLink) endTrial() {
	if l.d.offloads.Get(l.device()).Trial == l {
		if err := l.d.offloads.Set(l.device(), netdev.Off{}); err != nil {
			l.log.Warn("fastdp: offloads cannot be turned on again", "err", err)
		}
	}
}

// mostFail reports whether the last self-tests of most links of a tunnel device have failed.
func (d *Datapath) mostFail(device string) bool {
	tested, failed := 0, 0
	for _, l := range d.linksOf(device) {
		if l.tester == nil {
			continue
		}
		l.Mu.Lock()
		if t := l.tester.OffloadTest(); t.Tested() {
			tested++
			if t.Failed() {
				failed++
			}
		}
		l.Mu.Unlock()
	}
	return 2*failed > tested
}

// repeatTests begins new rounds for the links of a tunnel device that have failed, or are being tested.
func (d *Datapath) repeatTests(device string) {
	for _, l := range d.linksOf(device) {
		if l.tester == nil {
			continue
		}
		l.Update(func(now time.Time) { l.tester.OffloadTest().Repeat(now) })
	}
}

// describeOffloads returns the state of the tunnel's offloads and the result of the self-test. The caller holds Mu.
func (l *vxlanLink) describeOffloads() string {
	text := l.d.offloads.Describe(l.device())
	if l.tester == nil {
		return text + "; not tested: peers with this overlay cannot"
	}
	switch err, done := l.tester.OffloadTest().Result(); {
	case !done:
		return text + "; not tested yet"
	case err != nil:
		return text + "; " + err.Error()
	}
	return text
}
