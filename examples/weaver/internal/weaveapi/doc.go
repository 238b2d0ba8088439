// Package weaveapi serves the HTTP API of Weave Net 2.8 for the weave command and for scripts and
// programs that were written for it. docs/protocol/weavenet-http-api.md specifies the paths,
// responses and status codes.
package weaveapi
