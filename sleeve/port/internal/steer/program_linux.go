package steer

import "golang.org/x/sys/unix"

// Offsets in a frame, and lengths of headers.
const (
	etherType = 12
	ip        = 14

	v4ID        = ip + 4
	v4Fragment  = ip + 6
	v4Protocol  = ip + 9
	v4Addresses = ip + 12

	v6Header    = 40
	v6Protocol  = ip + 6
	v6Addresses = ip + 8

	// The fragment header of IPv6, if it is the first extension header.
	fragmentHeader   = 8
	fragmentProtocol = ip + v6Header
	fragmentOffset   = ip + v6Header + 2
	fragmentID       = ip + v6Header + 4
)

// The program's variables.
const (
	hash      = r7 // of the fields that have been read so far
	headerLen = r8 // of the IP header, including a fragment header

	keySlot   = -8  // identifies a fragmented packet
	portsSlot = -16 // the ports of that packet
)

// Numbers of the kernel's helper functions.
const mapLookup, mapUpdate = 1, 2

// multiplier is 2^32 divided by the square of the golden ratio, which spreads similar inputs evenly.
const multiplier = 0x61c88647

const (
	ipv4          label = "IPv4"
	ipv6          label = "IPv6"
	ipv6Fragment  label = "IPv6 fragment"
	firstFragment label = "first fragment"
	laterFragment label = "later fragment"
	wholePacket   label = "whole packet"
	addPorts      label = "add the ports in r0"
	hasPorts      label = "has ports"
	done          label = "done"
)

// program returns the steering program. The map holds the ports of recent fragmented packets.
func program(fragments int) []instruction {
	a := &assembler{pending: map[label][]int{}}
	a.combine(unix.BPF_MOV, r6, r1)
	a.compute(unix.BPF_MOV, hash, 0)
	a.load(unix.BPF_H, etherType)
	a.jumpIf(unix.BPF_JEQ, unix.ETH_P_IP, ipv4)
	a.jumpIf(unix.BPF_JEQ, unix.ETH_P_IPV6, ipv6)
	hashBytes(a, 0, etherType)
	a.jump(done)

	parseIPv4(a)
	parseIPv6(a)
	hashPorts(a, fragments)

	// The kernel uses the low 16 bits of the result, but the high bits of a product are mixed best.
	a.place(done)
	a.combine(unix.BPF_MOV, r0, hash)
	a.compute(unix.BPF_RSH, r0, 32)
	a.exit()
	return a.code
}

func parseIPv4(a *assembler) {
	const offsetMask, moreFragments = 0x1fff, 0x2000
	a.place(ipv4)
	hashBytes(a, v4Addresses, 2*4)
	requirePorts(a, v4Protocol)
	a.load(unix.BPF_B, ip)
	a.compute(unix.BPF_AND, r0, 0x0f)
	a.compute(unix.BPF_MUL, r0, 4)
	a.combine(unix.BPF_MOV, headerLen, r0)
	storeKey(a, unix.BPF_H, v4ID)
	a.load(unix.BPF_H, v4Fragment)
	a.jumpIf(unix.BPF_JSET, offsetMask, laterFragment)
	a.jumpIf(unix.BPF_JSET, moreFragments, firstFragment)
	a.jump(wholePacket)
}

func parseIPv6(a *assembler) {
	const offsetMask = 0xfff8
	a.place(ipv6)
	hashBytes(a, v6Addresses, 2*16)
	a.load(unix.BPF_B, v6Protocol)
	a.jumpIf(unix.BPF_JEQ, unix.IPPROTO_FRAGMENT, ipv6Fragment)
	requirePorts(a, v6Protocol)
	a.compute(unix.BPF_MOV, headerLen, v6Header)
	a.jump(wholePacket)

	a.place(ipv6Fragment)
	requirePorts(a, fragmentProtocol)
	a.compute(unix.BPF_MOV, headerLen, v6Header+fragmentHeader)
	storeKey(a, unix.BPF_W, fragmentID)
	a.load(unix.BPF_H, fragmentOffset)
	a.jumpIf(unix.BPF_JSET, offsetMask, laterFragment)
	a.jump(firstFragment)
}

// hashPorts adds the ports of a packet or a fragment to the hash.
func hashPorts(a *assembler, fragments int) {
	a.place(laterFragment)
	a.pointTo(r2, keySlot)
	a.callMap(mapLookup, fragments)
	a.jumpIf(unix.BPF_JEQ, 0, done) // the first fragment is lost or late
	a.dereference(r0)
	a.jump(addPorts)

	a.place(firstFragment)
	a.loadAfter(unix.BPF_W, headerLen, ip)
	a.store(portsSlot, r0)
	a.pointTo(r2, keySlot)
	a.pointTo(r3, portsSlot)
	a.compute(unix.BPF_MOV, r4, unix.BPF_ANY)
	a.callMap(mapUpdate, fragments)

	a.place(wholePacket) // a first fragment continues here
	a.loadAfter(unix.BPF_W, headerLen, ip)
	a.place(addPorts)
	mix(a)
}

// requirePorts ends the hash unless the protocol at an offset is TCP or UDP.
func requirePorts(a *assembler, offset int32) {
	a.load(unix.BPF_B, offset)
	a.jumpIf(unix.BPF_JEQ, unix.IPPROTO_TCP, hasPorts)
	a.jumpIf(unix.BPF_JNE, unix.IPPROTO_UDP, done)
	a.place(hasPorts)
	mix(a)
}

// storeKey derives the key of a fragmented packet from the hash and the identification at an offset.
func storeKey(a *assembler, size uint8, offset int32) {
	a.load(size, offset)
	a.combine(unix.BPF_ADD, r0, hash)
	a.store(keySlot, r0)
}

// hashBytes adds a part of the frame to the hash. Its length must be a multiple of 4.
func hashBytes(a *assembler, offset, length int32) {
	for at := offset; at < offset+length; at += 4 {
		a.load(unix.BPF_W, at)
		mix(a)
	}
}

// mix adds r0 to the hash.
func mix(a *assembler) {
	a.combine(unix.BPF_ADD, hash, r0)
	a.compute(unix.BPF_MUL, hash, multiplier)
}
