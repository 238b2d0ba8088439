// Package podlab provides nodes with pods, made of network namespaces, for tests and measurements of network policies. The pods of
// a node are ports of a Linux bridge, as with weaver.
package podlab
