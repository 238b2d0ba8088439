package main

import (
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

func main() {
	tap := overlaytest.NewPort("tap0")
	// readme_test.go inserts the example from the documentation here.
	frame := append([]byte("\xff\xff\xff\xff\xff\xff\x02\x00\x00\x00\x00"+host[4:]+"\x88\xb5"), "hello from "+host...)
	go func() {
		for range time.Tick(10 * time.Millisecond) { // until the link is established at both ends
			check(tap.Inject(frame))
		}
	}()
	got := <-tap.Written()
	for string(got[12:14]) != "\x88\xb5" { // the switch also sends membership queries
		got = <-tap.Written()
	}
	fmt.Println(string(got[overlay.HeaderLen:]))
	done()
}
