// Conditional writes.

import type { Request } from '../lib/api';
import { type Bytes, toBase64 } from '../lib/bytes';
import type { Item } from '../lib/types';

/** The condition that a key still has the version that the user has seen. */
export const isStill = (name: Bytes, seen?: Item) => ({
    key_base64: toBase64(name),
    modify_index: seen?.modify_index ?? 0,
});

export const transaction = (conditions: object[], operations: object[]): Request => ({
    method: 'POST',
    path: '/v1/txn',
    body: JSON.stringify({ if: conditions, then: operations }),
});
