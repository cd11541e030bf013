<?php
// A POST adds a file to the media library, as WordPress's own form does. A GET compares all rows with their files.
require '/usr/share/wordpress/wp-load.php';
require_once ABSPATH . 'wp-admin/includes/admin.php';

if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $id = media_handle_upload('file', 0);
    if (is_wp_error($id)) {
        http_response_code(500);
        exit($id->get_error_message() . "\n");
    }
    exit("stored $id\n");
}

// The path is taken from the row itself, because a copy may fall between a row and its metadata.
$rows = $wpdb->get_results("select guid, post_title from $wpdb->posts where post_type = 'attachment'");
if ($wpdb->last_error) {
    http_response_code(500);
    exit($wpdb->last_error);
}
$lacking = [];
foreach ($rows as $row) {
    $path = '/usr/share/wordpress' . parse_url($row->guid, PHP_URL_PATH);
    if (!is_file($path) || trim(file_get_contents($path)) !== $row->post_title) {
        $lacking[] = $path;
    }
}
echo count($rows), ' ', implode(' ', $lacking), "\n";
