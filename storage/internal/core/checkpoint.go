package core

import "github.com/queuebox/queuebox/storage"

// SettledCheckpoint returns what a settlement saves. Only a retry or release saves anything (CP1).
func SettledCheckpoint(it *storage.Settlement) storage.Checkpoint {
	if it.Action != storage.ActionRetry && it.Action != storage.ActionRelease {
		return storage.Checkpoint{}
	}
	return it.Checkpoint
}
