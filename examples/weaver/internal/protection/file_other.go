//go:build !linux && !darwin

package protection

// hasOwnPermissions reports false, because the mode of a file says nothing about its readers on Windows.
func hasOwnPermissions(string) bool { return false }
