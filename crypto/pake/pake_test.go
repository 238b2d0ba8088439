package pake

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func list(passwords ...string) (out [][]byte) {
	for _, p := range passwords {
		out = append(out, []byte(p))
	}
	return out
}

// exchange runs an exchange in which tamper may change each of the three messages.
func exchange(password string, accepted [][]byte, context string, tamper func(step int, msg []byte)) error {
	i, offer := Start([]byte(password), []byte("context"))
	tamper(0, offer)
	r, answer, err := Respond(accepted, []byte(context), offer)
	if err != nil {
		return err
	}
	tamper(1, answer)
	_, confirmation, err := i.Finish(answer)
	if err != nil {
		return err
	}
	tamper(2, confirmation)
	_, err = r.Finish(confirmation)
	return err
}

func untouched(int, []byte) {}

func TestMismatch(t *testing.T) {
	require.NoError(t, exchange("b", list("a", "b"), "context", untouched))
	require.ErrorIs(t, exchange("c", list("a", "b"), "context", untouched), ErrPassword)
	require.ErrorIs(t, exchange("b", list("a", "b"), "other context", untouched), ErrPassword)
	require.ErrorContains(t, exchange("a", nil, "context", untouched), "0 passwords")
	require.ErrorContains(t, exchange("a", slices.Repeat(list("a"), MaxPasswords+1), "context", untouched), "9 passwords")
}

func TestEveryFieldIsAuthenticated(t *testing.T) {
	// The tag of the other password, at the very end of the answer, has no effect on the result.
	for step, size := range []int{offerSize, 1088 + 2*shareSize + tagSize, tagSize} {
		for at := 0; at < size; at += 16 {
			require.Error(t, exchange("a", list("a", "b"), "context", func(s int, msg []byte) {
				if s == step {
					msg[at] ^= 2
				}
			}), "message %d, byte %d", step, at)
		}
	}
}

func TestIdentityElementIsRejected(t *testing.T) {
	for step, at := range []int{sidSize, 1088} {
		require.ErrorIs(t, exchange("a", list("a"), "context", func(s int, msg []byte) {
			if s == step {
				clear(msg[at:][:shareSize])
			}
		}), ErrMalformed)
	}
}

func TestGuessesAreLimited(t *testing.T) {
	i, offer := Start([]byte("a"), nil)
	r, answer, err := Respond(list("a"), nil, offer)
	require.NoError(t, err)
	spare := *i
	_, confirmation, err := spare.Finish(answer)
	require.NoError(t, err)

	_, _, err = i.Finish(append(bytes.Clone(answer), make([]byte, MaxPasswords*(shareSize+tagSize))...))
	require.ErrorContains(t, err, "answer of")
	_, _, err = i.Finish(answer)
	require.ErrorIs(t, err, errFinished)

	_, err = r.Finish(answer[len(answer)-tagSize:]) // the responder's own tag, reflected
	require.ErrorIs(t, err, ErrPassword)
	_, err = r.Finish(confirmation)
	require.ErrorIs(t, err, errFinished)
}

func FuzzMessages(f *testing.F) {
	_, offer := Start([]byte("other"), nil)
	_, answer, _ := Respond(list("other"), nil, offer)
	f.Add(offer)
	f.Add(answer)
	f.Fuzz(func(t *testing.T, msg []byte) {
		i, _ := Start([]byte("secret"), nil)
		_, _, err := i.Finish(msg)
		require.Error(t, err)
		if r, _, err := Respond(list("secret"), nil, msg); err == nil {
			_, err = r.Finish(msg[:tagSize])
			require.Error(t, err)
		}
	})
}
