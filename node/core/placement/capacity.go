package placement

import (
	"cmp"
	"math"
	"slices"
)

// Capacity returns the number of online nodes, how many bytes they can still store with n replicas,
// and the largest file that n of them can hold. The largest file is math.MaxInt64 if no limit is
// known.
func Capacity(spots []StorageNode, n int) (online int, free, largest int64) {
	var spaces, files []int64
	var total int64
	for _, s := range spots {
		if s.Online {
			spaces, files = append(spaces, s.Space), append(files, cmp.Or(s.Largest, math.MaxInt64))
			total += s.Space
		}
	}
	if online = len(spaces); online < n {
		return online, 0, 0
	}
	slices.Sort(spaces)
	slices.Sort(files)

	// A node holds at most one replica of each byte. Even if the k nodes with the most space hold a
	// replica of everything, the other n-k replicas must fit on the remaining nodes.
	free = math.MaxInt64
	for k := range n {
		free = min(free, total/int64(n-k))
		total -= spaces[online-1-k]
	}
	return online, free, files[online-n]
}
