package wire

import (
	"bytes"
	"encoding/gob"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/overweave/overweave/internal/format/gobwire"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Keys of the features map, section 2.4 of docs/protocol/weavenet-mesh.md.
const (
	keyFlavour   = "PeerNameFlavour"
	keyName      = "Name"
	keyNickname  = "NickName"
	keyUID       = "UID"
	keyConnID    = "ConnID"
	keyShortID   = "ShortID"
	keyTrusted   = "Trusted"
	keyPublicKey = "PublicKey" // version 1 with a password
	flavour      = "mac"
	checkFlavour = "password check" // see Features.CheckOnly

	// keyDelta is an extension: its value is the version of topology deltas that the sender supports.
	keyDelta     = "OverweaveDelta"
	deltaVersion = "1"
	// Release 0.9 tests each of these extensions separately, so they are still sent. A receiver assumes patches,
	// digests and streams from keyDelta, and also fast failover and stop notices if the sender offers overlays.
	keyPatch       = "OverweavePatch"
	keyDigest      = "OverweaveDigest"
	keyStream      = "OverweaveStream"
	keyFailover    = "OverweaveFailover"
	keyRestart     = "OverweaveRestart"
	impliedVersion = "1"
	// keyRenumber is an extension: the sender has not joined yet, and accepts another short ID in the verdict.
	keyRenumber     = "OverweaveRenumber"
	renumberVersion = "1"
	// keyRefusal is an extension: the sender accepts GoodbyeRefused in place of the verdict, and
	// does not report a probe as a refused connection.
	keyRefusal     = "OverweaveRefusal"
	refusalVersion = "1"
	// keyCipher is an extension: the cipher that the sender prefers for the messages after the features.
	keyCipher = "OverweaveCipher"
	cipherGCM = "aes-256-gcm"
	// keyPort is an extension: the TCP port on which the sender listens.
	keyPort = "OverweavePort"
	// keyReplaces is an extension: the UID of a stalled connection that this connection supersedes.
	keyReplaces = "OverweaveReplaces"
	// keySince is an extension: "started,joined" in Unix nanoseconds, which ranks peers that have the
	// same name.
	keySince = "OverweaveSince"
	// keyMember is an extension: the sender's details, as in its topology entry.
	keyMember = "OverweaveMember"
	// keyCluster is an extension: the ID of the sender's cluster. The sender accepts GoodbyeCluster in place of
	// the verdict.
	keyCluster = "OverweaveCluster"
	// keyLevel is an extension: the sender's protocol level, in decimal.
	keyLevel = "OverweaveLevel"
)

// Level is the protocol level of this version. Raise it in a release that changes any protocol between peers, so
// that later releases can recognize that release. Releases up to 0.9 send no level.
const Level = 1

// Features holds the properties that a peer announces in the handshake.
type Features struct {
	Name       peer.Name
	Nickname   string
	UID        peer.UID
	ConnID     uint64
	ShortID    peer.ShortID
	HasShortID bool
	Trusted    bool   // the sender trusts the receiver's address
	Overlays   string // the overlays that the sender offers, if any
	BPDUs      bool   // the sender forwards spanning tree frames; set only for sending
	// CheckOnly makes the receiver close the connection after the handshake. The sender announces a special
	// kind of peer name, which Weave Net refuses as unknown. It is set only for sending.
	CheckOnly bool
	Delta     bool // the sender is not Weave Net, and supports all extensions that need no value
	Renumber  bool
	Refusals  bool // see IsOutdated
	GCM       bool
	Port      uint16
	Level     uint16            // 0 if the sender announces no protocol level
	Cluster   string            // empty if the sender connects to peers of any cluster
	Replaces  uint64            // 0 if the connection replaces no other
	Details   topology.Details  // empty for Weave Net
	Raw       map[string]string // the map as received; nil when sending

	// Started and Joined are as in identity.Instance. Started is 0 if they are not announced.
	Started, Joined int64
}

// IsOutdated reports whether the sender runs release 0.7 or earlier. Every release announces deltas unless it
// poses as Weave Net, and 0.8 added the key for refusals. A sender with a level may omit that key.
func (f *Features) IsOutdated() bool { return f.Delta && !f.Refusals && f.Level == 0 }

// encode returns the map as it is sent. Version 1 supports only some of the keys.
func (f *Features) encode(version int) map[string]string {
	m := map[string]string{
		keyFlavour: flavour, keyName: f.Name.String(), keyNickname: f.Nickname,
		keyUID: f.UID.String(), keyConnID: strconv.FormatUint(f.ConnID, 10),
	}
	if f.CheckOnly {
		m[keyFlavour] = checkFlavour
	}
	if version == 1 {
		return m
	}
	m[keyTrusted] = strconv.FormatBool(f.Trusted)
	if f.HasShortID {
		m[keyShortID] = f.ShortID.String()
	}
	if f.Overlays != "" {
		m[vswitch.FeatureKey] = f.Overlays
	}
	if f.BPDUs {
		m[vswitch.BPDUFeatureKey] = "1"
	}
	if f.GCM {
		m[keyCipher] = cipherGCM
	}
	if f.Delta {
		m[keyDelta] = deltaVersion
		m[keyPatch] = impliedVersion
		m[keyDigest] = impliedVersion
		m[keyStream] = impliedVersion
	}
	if f.Delta && f.Overlays != "" {
		m[keyFailover] = impliedVersion
		m[keyRestart] = impliedVersion
	}
	if f.Renumber {
		m[keyRenumber] = renumberVersion
	}
	if f.Refusals {
		m[keyRefusal] = refusalVersion
	}
	if f.Replaces != 0 {
		m[keyReplaces] = strconv.FormatUint(f.Replaces, 10)
	}
	if f.Started != 0 {
		m[keySince] = fmt.Sprintf("%d,%d", f.Started, f.Joined)
	}
	if f.Details != "" {
		m[keyMember] = string(f.Details)
	}
	if f.Cluster != "" {
		m[keyCluster] = f.Cluster
	}
	if f.Level != 0 {
		m[keyLevel] = strconv.Itoa(int(f.Level))
	}
	if f.Port != 0 {
		m[keyPort] = strconv.Itoa(int(f.Port))
	}
	return m
}

// parseFeatures validates a received map. Version 1 defines only five keys, and all others are
// ignored.
func parseFeatures(m map[string]string, version int) (f Features, err error) {
	required := []string{keyFlavour, keyName, keyNickname, keyUID, keyConnID}
	if version == 1 {
		m = maps.Clone(m)
		maps.DeleteFunc(m, func(key, _ string) bool { return !slices.Contains(required, key) })
	}
	for _, key := range required {
		if _, ok := m[key]; !ok {
			return f, fmt.Errorf("%w: introduction without %s", reason.ErrIncompatible, key)
		}
	}
	if m[keyFlavour] == checkFlavour {
		return f, reason.ErrProbe
	}
	if got := m[keyFlavour]; got != flavour {
		return f, fmt.Errorf("%w: peer names of kind %q, want %q", reason.ErrIncompatible, got, flavour)
	}
	f.Raw, f.Nickname = m, m[keyNickname]
	if f.Name, err = peer.Parse(m[keyName]); err != nil {
		return f, fmt.Errorf("introduction: %w", err)
	}
	if err := f.parseOptional(m); err != nil {
		return f, fmt.Errorf("introduction: %w", err)
	}
	if f.UID, err = peer.ParseUID(m[keyUID]); err != nil {
		return f, fmt.Errorf("introduction: %w", err)
	}
	if f.ConnID, err = strconv.ParseUint(m[keyConnID], 10, 64); err != nil {
		return f, fmt.Errorf("introduction: %w: connection id %q", reason.ErrMalformed, m[keyConnID])
	}
	return f, nil
}

func (f *Features) parseOptional(m map[string]string) (err error) {
	if s, ok := m[keyShortID]; ok {
		if f.ShortID, err = peer.ParseShortID(s); err != nil {
			return err
		}
		f.HasShortID = true
	}
	if s, ok := m[keyTrusted]; ok {
		if f.Trusted, err = strconv.ParseBool(s); err != nil {
			return fmt.Errorf("%w: trusted is %q", reason.ErrMalformed, s)
		}
	}
	f.Overlays = m[vswitch.FeatureKey]
	f.Cluster = m[keyCluster]
	f.GCM = m[keyCipher] == cipherGCM
	f.Delta = m[keyDelta] == deltaVersion
	f.Renumber = m[keyRenumber] == renumberVersion
	f.Refusals = m[keyRefusal] == refusalVersion
	if uid, err := strconv.ParseUint(m[keyReplaces], 10, 64); err == nil {
		f.Replaces = uid
	}
	if s, ok := m[keySince]; ok {
		if _, err := fmt.Sscanf(s, "%d,%d", &f.Started, &f.Joined); err != nil || f.Started == 0 {
			return fmt.Errorf("%w: %s is %.40q", reason.ErrMalformed, keySince, s)
		}
	}
	f.Details = topology.Details(m[keyMember])
	if f.Details != "" && !f.Details.Valid() {
		return fmt.Errorf("%w: %s", reason.ErrMalformed, keyMember)
	}
	if port, err := strconv.ParseUint(m[keyPort], 10, 16); err == nil {
		f.Port = uint16(port)
	}
	if level, err := strconv.ParseUint(m[keyLevel], 10, 16); err == nil {
		f.Level = uint16(level)
	}
	return nil
}

// mapDefinition is the gob type definition of map[string]string with the first free type number, and mapType that number.
const (
	mapDefinition = "\x0d\x7f\x04\x01\x02\xff\x80\x00\x01\x0c\x01\x0c\x00\x00"
	mapType       = 64
)

// encodeFeatures returns the gob stream that holds the map.
func encodeFeatures(m map[string]string) []byte {
	value := gobwire.AppendInt(nil, mapType)
	value = append(value, 0)
	value = gobwire.AppendUint(value, uint64(len(m)))
	for k, v := range m {
		value = gobwire.AppendBytes(gobwire.AppendBytes(value, k), v)
	}
	return gobwire.AppendBytes([]byte(mapDefinition), value)
}

// decodeFeatures decodes a gob stream that holds a map. The caller must have limited the length of
// b.
func decodeFeatures(b []byte) (map[string]string, error) {
	if rest, ok := bytes.CutPrefix(b, []byte(mapDefinition)); ok {
		if m, ok := decodeMap(rest); ok {
			return m, nil
		}
	}
	if err := checkDefinitions(b); err != nil {
		return nil, err
	}
	m := map[string]string{} // gob would allocate a nil map with the announced size
	if err := gob.NewDecoder(bytes.NewReader(b)).Decode(&m); err != nil {
		return nil, fmt.Errorf("%w: features: %w", reason.ErrMalformed, err)
	}
	return m, nil
}

func decodeMap(b []byte) (map[string]string, bool) {
	r := gobwire.NewReader(b)
	v := r.Value(mapType)
	m := make(map[string]string, 16)
	for n := v.Uint(); n > 0 && !v.Bad(); n-- {
		k := v.Bytes()
		m[string(k)] = string(v.Bytes())
	}
	return m, !v.Bad() && v.Len() == 0 && !r.Bad()
}

// publicKeyOf returns the public key in a version 1 features map, or nil if there is no key.
func publicKeyOf(m map[string]string) ([]byte, error) {
	s, ok := m[keyPublicKey]
	if !ok {
		return nil, nil
	}
	key, err := hex.DecodeString(s)
	if err != nil {
		return nil, fmt.Errorf("%w: public key: %w", reason.ErrMalformed, err)
	}
	return key, nil
}

// Features reads the features frame. In version 1, it is the first value of the gob stream with its type definitions.
func (f *Reader) Features() (map[string]string, error) {
	if f.Version == 2 {
		b, err := f.Next()
		if err != nil {
			return nil, err
		}
		return decodeFeatures(b)
	}
	var stream []byte
	for {
		item, err := f.gobItem()
		if err != nil {
			return nil, err
		}
		stream = gobwire.AppendBytes(stream, item)
		r := gobwire.NewReader(item)
		if typ := r.Int(); r.Bad() || len(stream) > maxFeatures {
			return nil, fmt.Errorf("%w: features", reason.ErrMalformed)
		} else if typ > 0 {
			return decodeFeatures(stream)
		}
	}
}
