package replica

// prefixSums is a Fenwick tree: a list of numbers in which both changing a number and adding up a prefix
// take logarithmic time. Counting from 1, node n holds the sum of the n&-n numbers that end at number n.
// No node depends on a later number, so slicing the tree truncates the list.
type prefixSums []uint64

// push appends a number, in amortized constant time.
func (s *prefixSums) push(number uint64) {
	n := len(*s) + 1
	for child := 1; child < n&-n; child *= 2 {
		number += (*s)[n-child-1]
	}
	*s = append(*s, number)
}

// subtract reduces the number at index i.
func (s prefixSums) subtract(i int, amount uint64) {
	for n := i + 1; n <= len(s); n += n & -n {
		s[n-1] -= amount
	}
}

// before returns the sum of the numbers before index i.
func (s prefixSums) before(i int) (sum uint64) {
	for n := i; n > 0; n -= n & -n {
		sum += s[n-1]
	}
	return sum
}
