package attach

import "slices"

// An index maps a key to the sorted IDs of the attachments that have the key. It ignores the zero key.
type index[K comparable] map[K][]string

// set adds an ID to a key or removes the ID.
func (x index[K]) set(key K, id string, member bool) {
	if member {
		x.add(key, id)
	} else {
		x.remove(key, id)
	}
}

func (x index[K]) add(key K, id string) {
	var zero K
	if i, found := slices.BinarySearch(x[key], id); !found && key != zero {
		x[key] = slices.Insert(x[key], i, id)
	}
}

func (x index[K]) remove(key K, id string) {
	if i, found := slices.BinarySearch(x[key], id); found {
		if x[key] = slices.Delete(x[key], i, i+1); len(x[key]) == 0 {
			delete(x, key)
		}
	}
}
