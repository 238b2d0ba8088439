package pake_test

import (
	"fmt"
	"log"

	"github.com/overweave/overweave/crypto/pake"
)

func Example() {
	context := []byte("my protocol, version 1")
	accepted := [][]byte{[]byte("new password"), []byte("old password")}

	initiator, offer := pake.Start([]byte("old password"), context)
	responder, answer, err := pake.Respond(accepted, context, offer)
	if err != nil {
		log.Fatal(err)
	}
	ours, confirmation, err := initiator.Finish(answer)
	if err != nil {
		log.Fatal(err)
	}
	theirs, err := responder.Finish(confirmation)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ours.Key == theirs.Key, theirs.Index)
	// Output: true 1
}
