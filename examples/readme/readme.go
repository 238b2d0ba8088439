// Package readme tests the Go examples in the README and docs/guides/sdk.md. It builds two programs from
// each example and runs them against each other. It also compiles the programs with which the package
// comments of the SDK begin.
package readme
