// Package weave implements the weave command of Weave Net 2.8 on top of the weaver daemon, with the
// subcommands, output and exit codes that scripts rely on. The weaver command shares the operations
// of [Host].
package weave
