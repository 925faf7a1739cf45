<?php

// A handler in PHP. README.md has the commands.

declare(strict_types=1);

// With display_errors on, PHP answers a fatal error with 200, which would acknowledge the message.
ini_set('display_errors', '0');

$order = json_decode((string) file_get_contents('php://input'), true)['order'] ?? null;
if (!is_int($order)) {
    http_response_code(422);
    exit('expected an order number');
}
header('Content-Type: application/json');
echo json_encode(['order' => $order, 'tenant' => rawurldecode($_SERVER['HTTP_FLOTA_HEADER_TENANT_ID'] ?? '')]);
