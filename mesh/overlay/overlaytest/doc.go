// Package overlaytest provides in-memory fakes of the interfaces in package overlay, and a
// conformance suite for overlays.
//
//   - [Network] connects in-memory overlays, for testing code that uses links, such as the switch
//     or the mesh.
//   - [Port] is an in-memory port for which the test plays the host.
//   - [Connect] simulates a mesh connection between two overlays, and [TestOverlay] runs the
//     conformance suite.
//
// The package blocks only on channels, so it works inside a testing/synctest bubble.
package overlaytest
