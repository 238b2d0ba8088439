// Package near orders the addresses of a service or a name by the round-trip times to their hosts.
//
// [Sort] has no state. The order is stable under jitter because its distances come from an
// [Estimate], which ignores small and brief changes.
package near

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"
)

// Limit returns the largest distance that counts as about the same as nearest. The constant part
// joins the hosts of a site, and the availability zones of a region. The proportional part joins
// the hosts of a distant site, whose round trips vary more.
func Limit(nearest time.Duration) time.Duration {
	return nearest + 5*time.Millisecond + nearest/4
}

// Sort orders items by distance, and shuffles the items that are at about the same distance. It
// returns the number of items in the nearest group, which is zero only if there are no items. It
// calls distance once for each item.
func Sort[T any](items []T, distance func(T) time.Duration) (nearest int) {
	type measured struct {
		item     T
		distance time.Duration
	}
	list := make([]measured, len(items))
	for i, item := range items {
		list[i] = measured{item, distance(item)}
	}
	slices.SortFunc(list, func(a, b measured) int { return cmp.Compare(a.distance, b.distance) })

	for start, end := 0, 0; start < len(list); start = end {
		limit := Limit(max(list[start].distance, 0))
		for end < len(list) && list[end].distance <= limit {
			items[end] = list[end].item
			end++
		}

		group := items[start:end]
		rand.Shuffle(len(group), func(i, j int) { group[i], group[j] = group[j], group[i] })
		if start == 0 {
			nearest = len(group)
		}
	}
	return nearest
}
