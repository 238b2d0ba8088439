package odptest_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// Check that a flow tags ARP frames from an access port, and leaves other frames to user space.
func ExampleKernel_Inject() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx, kernel := context.Background(), odptest.New()
	c, err := odp.Open(ctx, odp.Config{Dial: kernel.Dial})
	check(err)
	defer c.Close()
	dp, err := c.CreateDatapath(ctx, odp.DatapathSpec{Name: "dp0"})
	check(err)
	for _, name := range []string{"access", "trunk"} { // ports 1 and 2
		_, err := c.CreateVport(ctx, dp.Index, odp.VportSpec{Name: name, Type: odp.Netdev})
		check(err)
	}
	check(c.PutFlow(ctx, dp.Index, odp.Flow{
		Match:   odp.Match{odp.Exact(odp.InPort(1)), odp.Exact(odp.TypeARP)},
		Actions: []odp.Action{odp.PushVLAN{Type: odp.TypeVLAN, TCI: odp.Tag(5, 0)}, odp.Output(2)},
	}))

	frame := make([]byte, 60)
	frame[12], frame[13] = 0x08, 0x06
	result, err := kernel.Inject("access", frame)
	check(err)
	fmt.Printf("%s: % x\n", result.Outputs[0].Port, result.Outputs[0].Frame[12:18])

	result, err = kernel.Inject("trunk", frame)
	check(err)
	fmt.Println("missed:", result.Missed)
	// Output:
	// trunk: 81 00 00 05 08 06
	// missed: true
}

// Check that flows are evicted after five idle minutes.
func ExampleKernel_SetLastUse() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx, kernel := context.Background(), odptest.New()
	c, err := odp.Open(ctx, odp.Config{Dial: kernel.Dial})
	check(err)
	defer c.Close()
	dp, err := c.CreateDatapath(ctx, odp.DatapathSpec{Name: "dp0"})
	check(err)

	const now = time.Hour // in production, odp.MonotonicTime()
	for port, idle := range []time.Duration{time.Second, 10 * time.Minute} {
		flow := odp.Flow{Match: odp.Match{odp.Exact(odp.InPort(port))}}
		check(c.PutFlow(ctx, dp.Index, flow))
		check(kernel.SetLastUse(dp.Index, flow, now-idle))
	}

	for flow, err := range c.Flows(ctx, dp.Index, odp.DumpOptions{}) {
		check(err)
		if idle, used := flow.Stats.Idle(now); used && idle > 5*time.Minute {
			_, err := c.DeleteFlow(ctx, dp.Index, flow)
			check(err)
			fmt.Println("evicted a flow after", idle)
		}
	}
	// Output: evicted a flow after 10m0s
}
