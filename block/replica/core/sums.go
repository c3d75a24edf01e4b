package core

// digest identifies the contents of one SumSize block when replicas are compared.
//
// The crc32c alone is not enough. All blocks that end with their own crc32c have the same checksum,
// and filesystems write such blocks. Random collisions also occur when many blocks differ.
type digest struct {
	crc  uint32
	hash uint64 // 0 if the peer runs an older version, which sends no hash
}

func (d digest) is(o digest) bool {
	return d.crc == o.crc && (d.hash == o.hash || d.hash == 0 || o.hash == 0)
}

// digests decodes the Result.Sums of a range of n bytes. It returns nil if there are none.
func digests(sums []uint32, n int64) []digest {
	units := int((n + SumSize - 1) / SumSize)
	if len(sums) < units {
		return nil
	}
	out := make([]digest, units)
	hashes := sums[units:]
	for i := range out {
		out[i].crc = sums[i]
		if len(hashes) >= 2*units {
			out[i].hash = uint64(hashes[2*i])<<32 | uint64(hashes[2*i+1])
		}
	}
	return out
}
