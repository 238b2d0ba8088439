// Package yamlerror words the errors of the YAML parser for the person who wrote the file.
package yamlerror

import (
	"errors"
	"fmt"

	"go.yaml.in/yaml/v4"
)

// Reword returns an error that names the lines of a syntax error. It quotes nothing from the file, which
// may hold a password. Other errors are returned unchanged.
func Reword(err error) error {
	load, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return err
	}

	// The library's messages in these two stages contain a byte or a word of the file.
	switch load.Stage {
	case yaml.ReaderStage:
		return errors.New("invalid YAML: the file is not UTF-8 text, or contains a control character")
	case yaml.ComposerStage:
		return fmt.Errorf("line %d: invalid YAML: unknown alias; quote values that start with punctuation", load.Mark.Line)
	}

	// The parser notices a missing quote or bracket only in a later line.
	if start := load.ContextMark.Line; start > 0 && start < load.Mark.Line {
		return fmt.Errorf("line %d: invalid YAML: %s %s that starts on line %d", load.Mark.Line, load.Message, load.ContextMsg, start)
	}
	return fmt.Errorf("line %d: invalid YAML: %s", load.Mark.Line, load.Message)
}
