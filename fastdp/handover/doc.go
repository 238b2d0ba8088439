// Package handover keeps sockets and devices open from one run of a daemon to the next, so that the
// kernel queues their packets while the daemon restarts. It works only on Linux.
//
// A handover is a file. Create it once with [New], and leave it with a process that outlives the daemon,
// such as a supervisor or systemd's file descriptor store. That process passes the file to each run:
//
//	file, err := handover.New()
//	cmd.ExtraFiles = []*os.File{file} // becomes descriptor 3
//
// A daemon that uses package node only sets node.Config.Handover to the file. A daemon that wires
// the parts itself passes it to package mesh/state, from which the host takes it:
//
//	st, err := state.Open(state.Config{Dir: dir, Handover: os.NewFile(3, "handover")})
//	defer st.Close()
//	host, err := hostnet.Open(hostnet.Config{Peer: router.Local(), Store: st})
//
// [Open] keeps any other socket, such as the socket of package sleeve. An entry that no run resumes
// holds its port or device until it is dropped. A program that calls [Load] itself must therefore drop the
// [Store.Unclaimed] entries once it has started.
//
// # How it works
//
// The handover is a Unix socket, and the kept files wait in its receive queue as descriptors in flight
// (SCM_RIGHTS). A supervisor therefore holds only one file, and need not be told about changes.
// Dropping an entry releases its port or device before the call returns, which would not be so if
// another process had to close it.
package handover
