package mongodb

import (
	"cmp"
	"slices"

	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

func claimCallID(queue int64, claim storage.ClaimID) id[[]byte] {
	return id[[]byte]{queue, kindClaim, claim[:]}
}

// replay handles retried calls, which it recognizes by a claim id that is already recorded (C14).
func (k *claimer) replay() error {
	var ids []id[[]byte]
	for i := range k.p.Calls {
		if claim := k.p.Calls[i].ClaimID; claim != (storage.ClaimID{}) {
			ids = append(ids, claimCallID(k.q.Queue, claim))
		}
	}
	records, err := findIDs[claimCall](k.ctx, k.store, k.q.Queue, ids, false)
	if err != nil {
		return err
	}

	for _, r := range records {
		i := slices.IndexFunc(k.p.Calls, func(c storage.ClaimCall) bool { return c.ClaimID == storage.ClaimID(r.ID.Key) })
		out := &k.res.Calls[i]
		out.Status = storage.ClaimIDReused
		if r.WorkerID != k.p.Calls[i].WorkerID {
			continue
		}

		claims := core.DecodeClaims(k.q.Queue, r.Claims)
		if err := k.load(k.q.Queue, core.Map(claims, heldRef), true); err != nil {
			return err
		}

		out.Status = storage.ClaimReplayed
		k.commit = true
		for _, h := range claims {
			// Fence: a claim is returned again only if its token is current and its lease is live.
			if m := k.messages[messageID(h.Ref)]; m.claimedWith(h.Token) && m.leased(k.now) {
				out.Messages = append(out.Messages, k.deliver(m, storage.Claimed{Token: h.Token}))
			}
		}

		if !r.Replayed && len(out.Messages) > 0 {
			// While the original is not durable, this commit would not be confirmed either, and the flag
			// would protect claims that no worker receives (C20). Outside a session, reads use the majority.
			durable, err := findIDs[claimCall](mongo.NewSessionContext(k.ctx, nil), k.store, k.q.Queue, []id[[]byte]{r.ID}, false)
			if len(durable) == 0 {
				return cmp.Or(err, errQueueLocked)
			}
			k.writes = append(k.writes, updateAll(k.q.Queue, []id[[]byte]{r.ID}, doc("$set", doc("replayed", true))))
		}
	}

	return nil
}

func heldRef(h storage.HeldClaim) storage.Ref { return h.Ref }
