# Everything is switched off, and a saved State is restored on one host. The others come back: none is taken for a
# member, each joins anew, and nothing exclusive starts before it is known what runs on every node.
about: a saved State is restored on n1; the others join it anew
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 20s
steps:
  - {at: 2100ms, ask: put key0 saved}
  - {at: 2140ms, ask: put key1 saved}
  - {at: 2180ms, ask: put key2 saved}
  - {at: 2220ms, ask: put key3 saved}
  - {at: 2260ms, ask: put key4 saved}
  - {at: 2300ms, ask: put key5 saved}
  - {at: 2340ms, ask: put key6 saved}
  - {at: 2380ms, ask: put key7 saved}
  - {at: 2420ms, ask: put key8 saved}
  - {at: 2460ms, ask: put key9 saved}
  - {at: 2500ms, ask: put key10 saved}
  - {at: 2540ms, ask: put key11 saved}
  - {at: 2580ms, ask: put key12 saved}
  - {at: 2620ms, ask: put key13 saved}
  - {at: 2660ms, ask: put key14 saved}
  - {at: 2700ms, ask: put key15 saved}
  - {at: 2740ms, ask: put key16 saved}
  - {at: 2780ms, ask: put key17 saved}
  - {at: 2820ms, ask: put key18 saved}
  - {at: 2860ms, ask: put key19 saved}
  - {at: 2900ms, ask: put key20 saved}
  - {at: 2940ms, ask: put key21 saved}
  - {at: 2980ms, ask: put key22 saved}
  - {at: 3020ms, ask: put key23 saved}
  - {at: 3060ms, ask: put key24 saved}
  - {at: 3100ms, ask: put key25 saved}
  - {at: 3140ms, ask: put key26 saved}
  - {at: 3180ms, ask: put key27 saved}
  - {at: 3220ms, ask: put key28 saved}
  - {at: 3260ms, ask: put key29 saved}
  - {at: 3300ms, ask: put key30 saved}
  - {at: 3340ms, ask: put key31 saved}
  - {at: 3380ms, ask: put key32 saved}
  - {at: 3420ms, ask: put key33 saved}
  - {at: 3460ms, ask: put key34 saved}
  - {at: 3500ms, ask: put key35 saved}
  - {at: 6s, do: restore n1 for 1s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 10s, runs: {db/0: nowhere, cache/0: nowhere}, why: {db/0: since the recovery}}
  - {at: 19s, leader: n1, nodes: {n1: alive, n2: alive, n3: alive}, runs: {db/0: n2, cache/0: n1}}
