// Package phrase words the lists in messages for operators.
package phrase

import "fmt"

// AndMore names the first of count things, such as "web and 2 more".
func AndMore(first string, count int) string {
	if count == 1 {
		return first
	}
	return fmt.Sprintf("%s and %d more", first, count-1)
}
