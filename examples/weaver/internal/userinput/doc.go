// Package userinput parses the values that users type into flags, arguments and files, and explains their
// mistakes. It collects the errors of all flags, so that the user sees every mistake at once, and it
// recognizes mistyped names.
//
// The parsers extend those of the SDK's package input. They too tolerate surrounding quotes, white space and
// the invisible characters of pasted text. Errors quote the value, and callers add the name of the flag or field.
package userinput
