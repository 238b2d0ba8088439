package labtest

import (
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
)

// AwaitDevice waits until a device is operational. The kernel activates the queues of a device in the background, and
// until then drops the frames that the device is to send.
func AwaitDevice(t testing.TB, at *lab.Namespace, device string) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for now := range time.Tick(time.Millisecond) {
		var link netlink.Link
		err := at.Do(func() (err error) {
			link, err = netlink.LinkByName(device)
			return err
		})
		if err == nil && link.Attrs().OperState == netlink.OperUp {
			return
		}
		if now.After(deadline) {
			t.Fatalf("device %s is not operational (last error: %v)", device, err)
		}
	}
}
