// Package nftacl turns the compiled rules of package acl into an nftables table of the inet family, and reads the log
// of the packets that these rules deny. The caller owns the table, and supplies the base chains in a Layout.
package nftacl
