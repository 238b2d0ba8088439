// Package index provides secondary indexes for tables.
package index

import "slices"

// An Index maps a key to the sorted IDs of the rows that have the key. It ignores the zero key.
type Index[K comparable] map[K][]string

// Set adds an ID to a key if member is true, and otherwise removes the ID.
func (x Index[K]) Set(key K, id string, member bool) {
	var zero K
	i, found := slices.BinarySearch(x[key], id)
	if found == member || key == zero {
		return
	}

	if member {
		x[key] = slices.Insert(x[key], i, id)
		return
	}

	x[key] = slices.Delete(x[key], i, i+1)
	if len(x[key]) == 0 {
		delete(x, key)
	}
}
