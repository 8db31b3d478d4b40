package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/storage"
)

func (s *adminService) ImportMessages(ctx context.Context, req *queueboxv1.ImportMessagesRequest) (*queueboxv1.ImportMessagesResponse, error) {
	res, err := s.admin.Import(ctx, s.caller(ctx), req.GetQueue(), convertAll(req.GetMessages(), fromExported))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ImportMessagesResponse{ImportedCount: res.Imported, DuplicateCount: res.Duplicates}, nil
}

func fromExported(w *queueboxv1.Message) admin.ImportItem {
	original := storage.Message{
		Payload:        w.GetPayload(),
		ContentType:    w.GetContentType(),
		Attributes:     w.GetAttributes(),
		Metadata:       w.GetMetadata(),
		OrderingKey:    w.GetOrderingKey(),
		GroupKey:       w.GetGroupKey(),
		Flow:           storage.Flow{AfterBatch: w.GetAfterBatch(), ReplacePending: w.GetReplacePending()},
		Priority:       w.GetPriority(),
		IdempotencyKey: w.GetIdempotencyKey(),
		ReadyTime:      fromTime(w.GetAvailableTime()),
		ExpireTime:     fromTime(w.GetExpireTime()),
	}

	content, mayRun := original.Copy(storage.CopyImported)
	m := storage.Imported{
		NewMessage:     content,
		State:          fromState(w.GetState()),
		Attempt:        w.GetAttempt(),
		WorkerID:       w.GetWorkerId(),
		ClaimTime:      fromTime(w.GetClaimTime()),
		LastError:      w.GetLastError(),
		ReasonCode:     w.GetReasonCode(),
		DeadReason:     fromEnum[storage.DeadReason](w.GetDeadReason()),
		FailedAttempts: convertAll(w.GetFailedAttempts(), fromFailedAttempt),
		Checkpoint:     w.GetCheckpoint(),
		Progress:       w.GetProgress(),
		Result:         w.GetResult(),
		BlocksKey:      w.GetBlocksOrderingKey(),
	}
	if w.GetMaxAttemptsInherited() {
		m.InheritedLimit = w.GetMaxAttempts()
	} else {
		m.MaxAttempts = w.GetMaxAttempts()
	}

	if w.GetReplacedBy() != "" && (m.State == storage.StateProcessing || m.State == storage.StateDead) {
		// The copy could otherwise be retried or redriven after the newer version (DB4).
		m.State = storage.StateCancelled
		m.DeadReason = storage.DeadReasonNone
		m.BlocksKey = false
	}

	return admin.ImportItem{
		Imported:  m,
		MessageID: w.GetMessageId(),
		Member:    w.GetBatchKey() != "",
		Callback:  !mayRun,
		// The sizes need not agree, so that an edited payload can be imported.
		PayloadOmitted: len(w.GetPayload()) == 0 && w.GetPayloadBytes() > 0,
	}
}

func fromFailedAttempt(a *queueboxv1.FailedAttempt) storage.FailedAttempt {
	return storage.FailedAttempt{
		Attempt:   a.GetAttempt(),
		Outcome:   fromEnum[storage.AttemptOutcome](a.GetOutcome()),
		WorkerID:  a.GetWorkerId(),
		ClaimTime: fromTime(a.GetClaimTime()),
		EndTime:   fromTime(a.GetEndTime()),
		Error:     a.GetError(),
	}
}
