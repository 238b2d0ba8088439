package ethtool

import (
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Feature is the name of an offload, as "ethtool -k" prints it.
type Feature string

// UDPSegmentation lets a device take a GSO frame that consists of several UDP datagrams.
const UDPSegmentation Feature = "tx-udp-segmentation"

const (
	// maxFeatures is far more than the 64 features that Linux has room for.
	maxFeatures = 256
	// The kernel groups the features in blocks of this size.
	blockBits = 32

	featureNames = 4  // ETH_SS_FEATURES
	nameLen      = 32 // ETH_GSTRING_LEN
)

// Active reports whether a device uses a feature. fd is any socket in the device's network namespace.
// The error is [unix.EOPNOTSUPP] if the kernel does not know the feature.
func Active(fd int, device string, f Feature) (bool, error) {
	bit, blocks, err := locate(fd, device, f)
	if err != nil {
		return false, err
	}

	request := struct { // struct ethtool_gfeatures
		command, size uint32
		blocks        [maxFeatures / blockBits]struct{ _, _, active, _ uint32 }
	}{command: unix.ETHTOOL_GFEATURES, size: blocks}
	err = ioctl(fd, device, unsafe.Pointer(&request))

	return request.blocks[bit/blockBits].active&(1<<(bit%blockBits)) != 0, err
}

// Enable asks a device to use a feature. Some devices ignore the request, which [Active] shows.
func Enable(fd int, device string, f Feature) error { return set(fd, device, f, true) }

// Disable asks a device to stop using a feature. Some devices ignore the request, which [Active] shows.
func Disable(fd int, device string, f Feature) error { return set(fd, device, f, false) }

func set(fd int, device string, f Feature, on bool) error {
	bit, blocks, err := locate(fd, device, f)
	if err != nil {
		return err
	}

	request := struct { // struct ethtool_sfeatures
		command, size uint32
		blocks        [maxFeatures / blockBits]struct{ valid, requested uint32 }
	}{command: unix.ETHTOOL_SFEATURES, size: blocks}

	block := &request.blocks[bit/blockBits]
	block.valid = 1 << (bit % blockBits)
	if on {
		block.requested = block.valid
	}

	return ioctl(fd, device, unsafe.Pointer(&request))
}

// locate returns the number of a feature, which differs between kernels, and the number of blocks.
func locate(fd int, device string, f Feature) (bit, blocks uint32, err error) {
	// The kernel writes as many names as it has, so their number must be checked first.
	info := struct { // struct ethtool_sset_info
		command, _ uint32
		sets       uint64
		count      uint32
	}{command: unix.ETHTOOL_GSSET_INFO, sets: 1 << featureNames}
	if err := ioctl(fd, device, unsafe.Pointer(&info)); err != nil {
		return 0, 0, err
	}
	if info.count > maxFeatures {
		return 0, 0, unix.E2BIG
	}

	list := struct { // struct ethtool_gstrings
		command, set, count uint32
		names               [maxFeatures][nameLen]byte
	}{command: unix.ETHTOOL_GSTRINGS, set: featureNames, count: info.count}
	if err := ioctl(fd, device, unsafe.Pointer(&list)); err != nil {
		return 0, 0, err
	}

	var name [nameLen]byte
	copy(name[:], f)
	index := slices.Index(list.names[:info.count], name)
	if index < 0 {
		return 0, 0, unix.EOPNOTSUPP
	}

	return uint32(index), (info.count + blockBits - 1) / blockBits, nil
}
