package password

import (
	cryptorand "crypto/rand"
	"encoding/base32"
	"encoding/base64"
	"encoding/hex"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/cryptotest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

const random = "k8Tz0qLw5RbN3vXe7HcJ1mYd"

func TestGuessable(t *testing.T) {
	for _, p := range []string{
		"secret", "null", "None", "~", `""`, "''", " ", "\n", "undefined", "Summer2024!", "tell nobody", "a long password",
		"${PASSWORD}", `"${WEAVE_CLUSTER_PASSWORD:-fallback}"`, "$WEAVE_CLUSTER_PASSWORD", "$(cat /run/secrets/overlay_network)",
		"{{ vault_overlay_encryption_key }}", "{{ .Values.overlay.token | b64enc }}\r\n", "<no value>", "<%= @overlay_token_2024 %>",
		"%OVERLAY_NETWORK_TOKEN%", "__OVERLAY_NETWORK_TOKEN__", "INSERT_GENERATED_VALUE", "%!s(<nil>)", "[object Object]",
		"/run/secrets/overlay-token", "op://infrastructure/overlay/token", "--ipalloc-range=10.2.0.0/16", "192.168.100.200:6783",
		"VARIABLE IS NOT DEFINED!", "Error: permission denied for this token", "WEAVE_PASSWORD=", "export WEAVE_PASSWORD='hunter2'",
		"# put the generated value in this file", "# Ansible managed: do not edit\n${TOKEN}", "password: {{ token_of_the_overlay }}",
		"1q2w3e4r5t6y7u8i", "1qaz2wsx3edc4rfv", "qwertyasdfghzxcvbn", "iloveyouforever123", "MyCompany2024!!", "ThisIsATestPassword42",
		"P@ssw0rd1234567890", "my-super-secret-password", "correct horse battery staple", "abcdefghijklmnopqrstuvwxyz0123456789",
		strings.Repeat("x", 100), strings.Repeat("Ab3$", 10), "84629175038462", "cGxlYXNlLWNoYW5nZS1tZQo=",
		"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  -",
	} {
		require.NotEmpty(t, Weakness(p), "%q", p)
	}
}

func TestStrong(t *testing.T) {
	for _, p := range []string{
		random, random + "\n", `"` + random + `"`, "#" + random, "$" + random, "//" + random, "password=" + random,
		"# Ansible managed\n" + random, "-----BEGIN KEY-----\n" + random + "\n-----END KEY-----",
		"mango violin tundra oxide parade", "0b9f6c1e-52d7-4a38-9e41-7c3d8a25f6b0",
	} {
		require.Empty(t, Weakness(p), "%q", p)
	}
	source := rand.NewChaCha8([32]byte{})
	for range 2000 {
		var b [24]byte
		_, _ = source.Read(b[:])
		for _, p := range []string{base64.StdEncoding.EncodeToString(b[:]), base64.StdEncoding.EncodeToString(b[:15]), hex.EncodeToString(b[:12]), string(b[:])} {
			require.Empty(t, Weakness(p), "%q", p)
		}
	}
}

func TestIsPlaceholder(t *testing.T) {
	for _, p := range []string{
		"${WEAVE_PASSWORD}", "$PASSWORD\n", "{{ .Values.password }}", "<no value>", `""`, "/run/secrets/overlay-token",
		"WEAVE_PASSWORD=", "OVERLAY_NETWORK_PASSWORD_OF_PRODUCTION_=", "password=${TOKEN}", "# put the generated value here",
	} {
		require.True(t, IsPlaceholder(p), "%q", p)
	}

	// A weak password is no placeholder, and neither is an encoded password that happens to contain "key" or "pwd".
	for _, p := range []string{
		"x", "secret", "${PREFIX}" + random, "password=" + random,
		"k8Tz0qLw5RbN3vXe7HcJ1mYdKeY4sPu9AfG2oWi6BnE=", "K4TZ2QLW5RBN3VXE7HCJPWDMYD4SPU6AFG2OWIA=",
	} {
		require.False(t, IsPlaceholder(p), "%q", p)
	}
}

// TestRandomPasswordIsNoPlaceholder covers the usual ways to generate a password. The SDK refuses a placeholder, so a
// mistake here would keep a program from starting.
func TestRandomPasswordIsNoPlaceholder(t *testing.T) {
	cryptotest.SetGlobalRandom(t, 1)

	for range labtest.Size(t, 2000, 50000) {
		passwords := []string{cryptorand.Text()}

		for _, size := range []int{16, 20, 24, 32} {
			b := make([]byte, size)
			_, _ = cryptorand.Read(b) // never fails
			passwords = append(passwords,
				string(b), hex.EncodeToString(b), base32.StdEncoding.EncodeToString(b),
				base64.StdEncoding.EncodeToString(b)+"\n", base64.URLEncoding.EncodeToString(b),
			)
		}

		for _, p := range passwords {
			if IsPlaceholder(p) {
				t.Fatalf("%q counts as a placeholder", p)
			}
		}
	}
}

func FuzzIsPlaceholder(f *testing.F) {
	f.Add("export PASSWORD='${TOKEN}'")
	f.Add("k8Tz0qLw5RbN3vXe7HcJ1mYdKeY4sPu9AfG2oWi6BnE=")
	f.Fuzz(func(t *testing.T, p string) {
		if IsPlaceholder(p) {
			require.NotEmpty(t, Weakness(p))
		}
		require.False(t, IsPlaceholder(p+"\n"+random), "a document with a real password is no placeholder")
	})
}

func FuzzWeakness(f *testing.F) {
	f.Add("YzJWamNtVjBjMlZqY21WMA==")
	f.Fuzz(func(t *testing.T, p string) {
		if why := Weakness(p); len(p) < 8 {
			require.NotEmpty(t, why)
		}
	})
}
